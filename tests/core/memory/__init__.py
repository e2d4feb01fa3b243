"""Tests of `cqueue.core.memory`."""

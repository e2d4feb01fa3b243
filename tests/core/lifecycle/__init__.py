"""Tests of `cqueue.core.lifecycle`."""

"""Tests of `cqueue.core.structures`."""

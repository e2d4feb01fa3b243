"""Tests of `cqueue.core.types`."""

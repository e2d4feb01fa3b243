"""Tests of `cqueue.core.handlers`."""

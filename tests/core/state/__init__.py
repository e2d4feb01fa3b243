"""Tests of `cqueue.core.state`."""

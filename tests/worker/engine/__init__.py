"""Tests of `cqueue.worker.engine`."""

"""Tests of `cqueue.worker.steps`."""

"""Tests of `cqueue.worker.processes`."""

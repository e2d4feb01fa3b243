"""Tests of `cqueue.cli.workers`."""

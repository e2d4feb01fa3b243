"""Tests of `cqueue.cli.nodes`."""

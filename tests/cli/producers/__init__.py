"""Tests of `cqueue.cli.producers`."""

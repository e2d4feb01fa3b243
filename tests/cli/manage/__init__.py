"""Tests of `cqueue.cli.manage`."""

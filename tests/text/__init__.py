"""Tests of `cqueue.text`."""

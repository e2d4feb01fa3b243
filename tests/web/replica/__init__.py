"""Tests of `cqueue.web.replica`."""

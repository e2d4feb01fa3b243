"""Tests of `cqueue.server.web.replica`."""

"""Tests of `cqueue.server.web.stream`."""

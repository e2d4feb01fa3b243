"""Tests of `cqueue.server.web.schemas`."""

"""Tests of `cqueue.server.web.serving`."""

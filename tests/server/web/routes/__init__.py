"""Tests of `cqueue.server.web.routes`."""

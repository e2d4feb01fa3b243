"""Tests of `cqueue.server.web.clusters`."""

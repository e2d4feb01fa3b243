"""Tests of `cqueue.server.web.http`."""

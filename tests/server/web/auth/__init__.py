"""Tests of `cqueue.server.web.auth`."""

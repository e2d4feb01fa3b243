"""Tests of `cqueue.server.web.push`."""

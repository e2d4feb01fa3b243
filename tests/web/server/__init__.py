"""Tests of `cqueue.web.server`."""

"""Tests of `cqueue.web.stream`."""

"""Tests of `cqueue.web.routes`."""

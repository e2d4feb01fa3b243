"""Tests of `cqueue.web.schemas`."""

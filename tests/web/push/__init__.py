"""Tests of `cqueue.web.push`."""

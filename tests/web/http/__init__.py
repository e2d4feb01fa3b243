"""Tests of `cqueue.web.http`."""

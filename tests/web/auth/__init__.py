"""Tests of `cqueue.web.auth`."""

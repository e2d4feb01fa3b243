"""Tests of `cqueue.web.clusters`."""

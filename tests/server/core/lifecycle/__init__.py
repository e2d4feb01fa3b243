"""Tests of `cqueue.server.core.lifecycle`."""

"""Tests of `cqueue.server.core.handlers`."""

"""Tests of `cqueue.server.core.types`."""

"""Tests of `cqueue.server.core.memory`."""

"""Tests of `cqueue.server.core.state`."""

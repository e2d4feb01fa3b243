"""Tests of `cqueue.server.core.structures`."""

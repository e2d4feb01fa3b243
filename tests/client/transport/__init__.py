"""Tests of `cqueue.client.transport`."""

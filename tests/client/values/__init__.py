"""Tests of `cqueue.client.values`."""

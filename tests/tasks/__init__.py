"""Tests of `App` and its tasks."""

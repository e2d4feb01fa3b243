"""Tests for macOS and Windows. They run on those systems, and on Linux with stand-ins; see conftest.py."""

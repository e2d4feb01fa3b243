"""Credentials, and what their callers may do. Without authentication every caller has every role."""

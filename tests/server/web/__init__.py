"""Tests of the HTTP API: a real gunicorn, and a replica that is real except for its cluster."""

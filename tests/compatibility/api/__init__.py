"""Checks the OpenAPI document, its compatibility with the last release, and the responses of a node."""

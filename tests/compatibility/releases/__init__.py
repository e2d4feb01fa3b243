"""Compatibility with the previous version: in one cluster, and with the data that it wrote."""

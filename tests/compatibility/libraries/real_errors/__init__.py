"""Compares the real errors of libraries with what a replay rebuilds of them."""

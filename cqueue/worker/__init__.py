"""Runs jobs in handler functions (the class `Worker`) or in commands (`cqueue work`, in `subprocess_handler`).

This package imports no part of the server. The docstring of `engine` explains how the parts work together.
"""

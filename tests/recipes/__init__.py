"""Runs the how-tos that are whole programs, and the shell examples of pages that need a checkout."""

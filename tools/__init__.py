"""Commands for contributors, which the Makefile runs."""

"""Backup folders."""

"""Tests of real nodes with pages in a real browser (`make browser`)."""

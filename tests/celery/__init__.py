"""Tests of cqueue as the broker of Celery, whose programs run in environments of their own."""

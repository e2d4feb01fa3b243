"""Counts the memory of jobs, queues and quotas, with the same result on every replica."""

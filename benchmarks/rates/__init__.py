"""Rates and latencies of one node and of three, beside a bare Flask route: `python -m benchmarks.rates`."""

"""The engine of a worker process: it leases jobs, runs their handlers, and reports the outcomes. See `engine.py`."""

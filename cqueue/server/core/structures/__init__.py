"""Data structures of the state machine: ordered, indexed and rate-limited collections of job ids."""

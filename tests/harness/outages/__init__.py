"""Fault scenarios that every cluster must survive, for simulated nodes, processes and containers."""

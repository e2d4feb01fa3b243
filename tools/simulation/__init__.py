"""Runs real replicas on a simulated network, disk and clock, to find bugs in consensus and in the state machine.

The code under test is that of production: `Consensus`, `Journal`, `Replica` and the state machine. Only sockets, disks,
clocks and randomness are replaced. One seed determines the whole run, so a seed is a bug report:
`make simulate SEEDS=N` reproduces it.
"""

"""The replicated state of the queue: pure, deterministic code without I/O.

Nothing in this package uses a clock, a socket, a thread, a random number or a logger. The same log gives the same state
on every replica, byte for byte. Start with `state_machine`: `apply`, `snapshot`, `restore` and `query`.
"""

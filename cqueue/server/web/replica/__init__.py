"""Connects a web process to this node's replica, the process that runs Raft and holds the state of the queue."""

"""The replica: the process that holds this node's copy of the queue and answers its web workers.

`event_loop` runs it, `replica` handles its requests, and `raft` replicates the log that it reads and writes.
"""

"""The server: all that a node runs. The rest of the package is the client, which works without this folder.

A request passes these parts, and its response returns the same way:

web        parses HTTP, checks the caller, and turns the request into an operation
replica    collects the operations of all web processes into a batch
raft       appends the batch to the log, and replicates it to a majority of the nodes
core       applies each entry of the log to the jobs, with the same result on every node

`node` starts the processes, and has what they share. `archive` backs the log up, and restores it. `embedded_node` runs
a whole node inside a test.
"""

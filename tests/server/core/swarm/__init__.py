"""The swarm test: short random runs of the state machine, each with only a few features switched on.

A run that mixes all features never reaches a fast path, because a fast path needs most features to be absent.

    values      the values of each field, the features that belong together, and the thresholds that a run may lower
    requests    builds operations and queries from their structs; `validity` keeps them to what the HTTP API sends
    cases       draws the features and the steps of one run
    runs        plays the steps, and holds the checks; `endings` has the checks at the end of a run
    families    fills a cluster with workflows, all of which have to finish
    shrinking   reduces a failed case, and prints it
"""

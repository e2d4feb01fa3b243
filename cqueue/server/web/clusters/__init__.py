"""Lets several clusters answer as one, by forwarding requests to the cluster that has the queue or the job.

docs/production/several-clusters.md is the guide, and `router` explains the way of a request.
A node without `--clusters` uses none of this.

    router       decides which clusters answer a request, and combines their answers
    dequeues     takes jobs from several clusters in one request, and waits at all of them
    schedules    finds a schedule in any cluster, and moves it to the home of its queue
    findings     finds the problems of jobs, settings and schedules that are outside their home
    settings     copies the settings of a queue to a cluster that gets jobs of that queue
    queues       knows which clusters have jobs of a queue
    forwarder    sends a request to one cluster, which may be this node's own
    links        keeps the HTTP connections to the nodes of other clusters
"""

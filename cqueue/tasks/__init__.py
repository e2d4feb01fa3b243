"""Lets a Python function be a task: a layer over `Client` and `Worker`. docs/tasks/define-and-enqueue.md is the guide.

    app          `App`: the tasks of a program, its connection, and the worker that runs them
    task         what a decorated function becomes
    calls        the prepared calls of a task, and the handles of their jobs
    producer     decides when calls are sent: now, after a block or a commit, or through an outbox
    unsent       sends calls that have waited, in as few requests as possible
    sessions     ties calls to the transactions of SQLAlchemy; `django_commits` does that for Django
    transactions the step that owns a transaction, and what a worker does for the app's database
    clients      the app's connection to the queue
    signatures   converts arguments and results by their annotations
    contexts     `context()`, with steps whose results are converted, too
    schedules    sets the schedules that the code declares
    rivals       finds other apps that take this app's jobs

A call of a task is an ordinary job. Its `type` is the name of the task, and its payload has the arguments by name.
"""

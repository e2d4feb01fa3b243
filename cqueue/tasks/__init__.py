"""Lets a Python function be a task: a thin layer over `Client` and `Worker`. docs/tasks.md is the guide.

    app          `App`: the tasks of a program, its connection, and the worker that runs them
    task         what a decorated function becomes
    calls        the prepared calls of a task, and the handles of their jobs
    clients      the app's connection to the queue
    signatures   converts arguments and results by their annotations
    contexts     `context()`, with steps whose results are converted, too
    schedules    sets the schedules that the code declares

A call of a task is an ordinary job. Its `type` is the name of the task, and its payload has the arguments by name.
"""

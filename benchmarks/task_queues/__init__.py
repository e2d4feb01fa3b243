"""The same small program in cqueue, Celery, Dramatiq and Taskiq, and the command that compares them."""

"""cqueue as it is run in production, with the shipped clients and workers, beside Celery and DBOS."""

"""What the results of many jobs cost, beside BullMQ, Celery on Redis, and an earlier version of cqueue."""

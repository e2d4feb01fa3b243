"""The migrations that create the outbox tables, in which tasks wait until they are moved to the queue."""

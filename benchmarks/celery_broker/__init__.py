"""Celery with cqueue as its broker, beside Celery with Redis."""

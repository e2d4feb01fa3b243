"""A Django app with tasks of every kind."""

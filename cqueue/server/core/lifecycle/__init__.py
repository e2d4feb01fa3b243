"""Carries out the changes of jobs that handlers and timers decide on, and keeps the indexes consistent."""

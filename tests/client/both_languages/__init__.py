"""Behaviour that the clients of all languages share: data, and a program for each client that does what it says."""

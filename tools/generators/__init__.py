"""Generators of the docs, the contract, and the types and rules of the clients."""

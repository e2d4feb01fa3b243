"""The replica process of a node."""

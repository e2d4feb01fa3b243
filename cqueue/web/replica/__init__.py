"""The way to this node's replica."""

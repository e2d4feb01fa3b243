"""The replicated log, its storage, and the connections between nodes."""

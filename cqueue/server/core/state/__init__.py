"""The replicated state with its indexes. Start with the module `state`, which holds the other parts."""

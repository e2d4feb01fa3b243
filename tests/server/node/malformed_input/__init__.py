"""Sends random input to real nodes: a few hundred pieces in `make test-all`, any number with `make fuzz`."""

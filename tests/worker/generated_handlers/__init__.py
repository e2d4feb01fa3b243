"""A property test of handlers with steps: generated programs run as if their worker had never been interrupted."""

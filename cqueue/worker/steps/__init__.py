"""Steps, waits and child jobs: what a handler stores in its job, so that a later attempt can continue."""

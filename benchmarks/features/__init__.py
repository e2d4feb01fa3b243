"""Long runs for single features: push delivery, the relay, live output and the batching of the client."""

"""Long runs on clusters: failover, restarts, syncing, sustained load, and the limit of one leader."""

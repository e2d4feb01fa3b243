"""Long runs on a single node: memory, large requests, waiting consumers, authentication and scrapes."""

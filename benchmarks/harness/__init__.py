"""What the benchmarks share: server processes, the load generator and its requests. It measures nothing by itself."""

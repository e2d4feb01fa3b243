"""Many workers at a simulated cluster."""

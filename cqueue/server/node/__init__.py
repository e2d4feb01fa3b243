"""What the processes of a node share, such as its settings, and the `supervisor` that starts these processes."""

"""What cqueue has to stay compatible with: its released API, its earlier releases, and other libraries."""

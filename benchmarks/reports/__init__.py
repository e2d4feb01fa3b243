"""Results as JSON, tables and pictures, and the commands that publish them in the docs."""

"""HTTP routes, one file per resource. To add one, see docs/contributing/architecture.md#where-to-find-things."""

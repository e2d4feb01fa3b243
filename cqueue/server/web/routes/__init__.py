"""HTTP routes, one file per resource. To add one, see docs/contributing/architecture.md#how-to-add-things."""

"""Real processes of a node: start, configuration, API, TLS, push delivery, backups and shutdown."""

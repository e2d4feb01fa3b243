"""`StoredError`. Jobs store the name of this module, so it stays outside of `steps`."""


class StoredError(Exception):
    """Stands in for the stored error of a step that cannot be rebuilt, for example because its class was renamed."""

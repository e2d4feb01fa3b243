"""The tags of an erasure in the log. Their values are the very data to erase, so the log has only hashes."""

from collections.abc import Mapping
from hashlib import sha256

TagHashes = tuple[tuple[str, bytes], ...]
"""The name of each tag, and the hash of its value."""


def hash_of(value: str) -> bytes:
    """The hash of a tag's value."""
    return sha256(value.encode()).digest()[:16]


def hashes_of(tags: Mapping[str, str]) -> TagHashes:
    """The tags in the form that the log has."""
    return tuple([(name, hash_of(value)) for name, value in tags.items()])

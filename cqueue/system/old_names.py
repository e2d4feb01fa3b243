"""Keeps the names that internal members of public classes had up to version 1.4. Editors do not see these names."""

from __future__ import annotations


def keep_old_names(owner: type, *names: str, **renamed: str) -> None:
    """Let programs use each member `_name` of a class as `name`. `renamed` maps further old names to their members."""
    members = {name: f"_{name}" for name in names} | renamed
    for name, member in members.items():
        setattr(owner, name, _alias_of(member))


def _alias_of(member: str) -> property:
    return property(
        lambda instance: getattr(instance, member),
        lambda instance, value: setattr(instance, member, value),
        lambda instance: delattr(instance, member),  # `mock.patch.object` deletes the name when it ends.
    )

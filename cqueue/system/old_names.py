"""Keeps the names that internal members of public classes had up to version 1.4. Editors do not see these names."""

from __future__ import annotations

from functools import reduce


def keep_old_names(owner: type, *names: str, **renamed: str) -> None:
    """Let programs use each member `_name` of a class as `name`.

    renamed: maps further old names to their members, which may belong to a part, as `_run.codecs` does.
    """
    members = {name: f"_{name}" for name in names} | renamed
    for name, member in members.items():
        setattr(owner, name, _alias_of(member))


def _alias_of(path: str) -> property:
    *parts, member = path.split(".")

    def owner_in(instance: object) -> object:
        return reduce(getattr, parts, instance)

    return property(
        lambda instance: getattr(owner_in(instance), member),
        lambda instance, value: setattr(owner_in(instance), member, value),
        lambda instance: delattr(owner_in(instance), member),  # `mock.patch.object` deletes the name when it ends.
    )

"""Finds a step of a cron expression that is valid, but almost surely a mistake, such as the hours of `0 */48 * * *`."""

from typing import Final

_FIELDS: Final = (("minutes", 60), ("hours", 24), ("days", 31), ("months", 12), ("days", 7))
"""The unit of each field, and the largest step that still means what it says."""


def why_too_often(cron: object) -> str | None:
    """The cause and its remedy if a step exceeds the range of its field; otherwise None."""
    for field, (unit, size) in zip(str(cron).split(), _FIELDS, strict=False):
        steps = [part.partition("/")[2] for part in field.split(",")]
        for step in steps:
            if step.isdecimal() and float(step) > size:
                return (
                    f"the field {field} of `{cron}` does not wait {step} {unit}, because cron starts counting again"
                    f" after {size} {unit} at most; for a longer interval, use every_seconds"
                )
    return None

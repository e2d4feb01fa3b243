"""Parses the response of `GET /metrics`."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families as parse_text

Shown = dict[str, float]
"""{a sample's name and labels as they are written: its value}."""


def samples_of(text: str) -> Shown:
    """The samples in a response."""
    return {_name(sample.name, sample.labels): sample.value for family in parse_text(text) for sample in family.samples}


def _name(name: str, labels: dict[str, str]) -> str:
    inner = ",".join(f'{label}="{value}"' for label, value in sorted(labels.items()))
    return f"{name}{{{inner}}}" if inner else name

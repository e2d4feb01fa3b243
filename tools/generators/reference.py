"""Generates the tables of the reference from the code: `python -m tools.generators.reference`.

Text written by hand is kept: everything above `MARK`, and the descriptions of errors, log events and metrics.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from importlib import import_module
from itertools import groupby
from pathlib import Path
from posixpath import relpath
from typing import Any, Final, is_typeddict

from cqueue.server.core.lifecycle.job_changes import PROPERTIES, RULES, Rule
from cqueue.server.node import config
from cqueue.server.node.metrics import METRICS
from cqueue.server.web.http.problems import KINDS
from cqueue.worker import settings as worker_settings
from tools.generators.log_events import events, only_of_node_js
from tools.generators.python_api import MODULES, WITH_FRAMEWORK, described
from tools.pages import rows_of

DOCS: Final = Path(__file__).parents[2] / "docs"
MARK: Final = "<!-- What follows is made from the code: make manual -->\n"
ERROR: Final = re.compile(r'^- <a id="(?P<code>\w+)"></a>[^:]*: (?P<by_hand>.*)$', re.MULTILINE)
MANY: Final = 10
"""So many properties are listed by those that are missing."""
CHANGE_ROWS: Final = re.compile(r"(?<=\n\|---\|---\|---\|\n)(?:\|.*\n)*")
WORKER_ROWS: Final = re.compile(
    r"(?<=\| setting \| default \| in Node.js \| meaning \|\n\|---\|---\|---\|---\|\n)(?:\|.*\n)*"
)
METRIC_ROWS: Final = re.compile(r"^\| `cqueue_.*\n(?:\|.*\n)*", re.MULTILINE)
METRIC_ROW: Final = re.compile(r"^\| `(?P<name>cqueue_\w+)[^|]* \| (?P<by_hand>.*) \|$", re.MULTILINE)


def made(page: str) -> str:
    """The expected content of a page."""
    return PAGES[page]((DOCS / page).read_text(encoding="utf-8"))


def _settings(text: str) -> str:
    """All settings, with the help that `cqueue serve --help` prints. A table would be too wide for a phone."""
    items = []
    for spec in dataclasses.fields(config.Settings):
        flag = f"`{config.flag_of(spec.name)}`"
        if spec.metadata["see"]:
            flag = f"[{flag}]({relpath(spec.metadata['see'], 'reference')})"
        default = config.default_of(spec)
        shown = default if default in {"off", "none"} else f"`{default}`"
        meaning = _as_markdown(spec.metadata["help"]) + _range_of(spec.metadata)
        items.append(f"- **{flag}** {meaning} Default: {shown}.\n")
    return text.partition(MARK)[0] + MARK + "\n" + "".join(items)


def _as_markdown(help_text: str) -> str:
    """Flags and words with a star become code, because Markdown would change their dashes and stars."""
    return re.sub(r"--[a-z-]+|\S*\*[\w.]*\w|\*", r"`\g<0>`", help_text)


def _range_of(metadata: Mapping[str, Any]) -> str:
    if metadata["choices"]:
        return f" Values: {_properties(metadata['choices'])}."
    if metadata["low"] is None:
        return ""
    if metadata["high"] is None:
        return f" At least {metadata['low']:,}."
    return f" From {metadata['low']:,} to {metadata['high']:,}."


def _worker(text: str) -> str:
    """The table of a worker's settings."""
    rows = []
    for name, setting in worker_settings.SETTINGS.items():
        linked = f"[`{name}`]({setting.see})" if setting.see else f"`{name}`"
        limits = f": {worker_settings.text_of_limits(*setting.limits)}" if setting.limits else ""
        in_node = f"`{setting.in_node}`" if setting.in_node else ""
        rows.append([linked, setting.unset or _worker_default(name), in_node, setting.help + limits])
    made, tables = WORKER_ROWS.subn(lambda _: "".join(_lines(rows)), text)
    assert tables == 1, "the page has no table of settings"
    return made


def _worker_default(name: str) -> str:
    default = getattr(worker_settings.Settings, name)
    if worker_settings.SETTINGS[name].kind is bool:
        return f"`{bool(default)}`"
    return "none" if default is None else f"{default:g}"


def _python_api(text: str) -> str:
    """A directive of mkdocstrings for each public name, with its public members."""
    public = described()
    made = text.partition(MARK)[0] + MARK
    for module in MODULES:
        made += f"\n## Signatures of `{module}`\n"
        for name in import_module(module).__all__:
            members = [each.rpartition(".")[2] for each in public if each.startswith(f"{module}.{name}.")]
            made += _directive(f"{module}.{name}", members)
    return made


def _directive(path: str, members: list[str]) -> str:
    """Models and typed dictionaries show all their fields; other classes show only these members."""
    module, _, name = path.rpartition(".")
    value = None if module in WITH_FRAMEWORK else getattr(import_module(module), name)
    if is_typeddict(value):  # mkdocstrings shows its fields as the parameters of a constructor
        members = ["__init__"]
    fields = getattr(value, "__struct_fields__", ())
    shown = [each for each in (*fields, *members) if not each.startswith("_")]
    options = [f"members: [{', '.join(map(repr, shown))}]"]
    if "__init__" not in members:
        options.append("merge_init_into_class: false")
    return f"\n::: {path}\n    options: {{{', '.join(options)}}}\n"


def _errors(text: str) -> str:
    """A list for each status; in brackets the usual `Retry-After`."""
    by_hand = {item["code"]: item["by_hand"] for item in ERROR.finditer(text)}
    made = text.partition("\n## ")[0]
    for status, kinds in groupby(KINDS.items(), lambda item: item[1].status):
        made += f"\n## {status}\n\n"
        for code, kind in kinds:
            retry = f" (retry after {kind.retry_after_s} s)" if kind.retry_after_s else ""
            made += f'- <a id="{code}"></a>`{code}`{retry}: {by_hand.get(code, "")}\n'
    return made


def _log_events(text: str) -> str:
    """A table of errors and a table of warnings. Events with the same description share a row."""
    by_hand = {name: meaning for names, meaning in rows_of(text) for name in re.findall(r"\w+", names)}
    errors = {event.name for event in events() if event.level == "error"}
    warnings = {event.name for event in events() if event.level == "warning"} - errors
    warnings |= only_of_node_js()
    made = text.partition("\n## ")[0]
    for heading, names in (("Logged errors", errors), ("Logged warnings", warnings)):
        by_meaning: dict[str, list[str]] = {}
        for name in sorted(names):
            by_meaning.setdefault(by_hand.get(name, ""), []).append(name)
        made += f"\n## {heading}\n\n| event | meaning |\n|---|---|\n"
        made += "".join(_lines([[_properties(alike), meaning] for meaning, alike in by_meaning.items()]))
    return made


def _metrics(text: str) -> str:
    """Two tables of those that need advice: of queues, then of nodes. Their labels and kinds are made."""
    by_hand = {row["name"]: row["by_hand"] for row in METRIC_ROW.finditer(text)}
    rows: dict[str, list[list[str]]] = {"queue": [], "node": []}
    for name, text_by_hand in by_hand.items():
        of = METRICS[name]
        labels = f"{{{','.join(of.labels)}}}" if of.labels else ""
        kind = " histogram" if of.kind == "histogram" else ""
        rows[of.of].append([f"`{name}{labels}`{kind}", text_by_hand])
    tables = iter(rows.values())
    return METRIC_ROWS.sub(lambda _: "".join(_lines(next(tables))), text, count=len(rows))


def _job_changes(text: str) -> str:
    """The table of what changes do to properties."""
    rows = [
        [
            change,
            _properties(rule.restarts),
            _properties(rule.of_request) if len(rule.of_request) < MANY else _all_but(rule),
        ]
        for change, rule in RULES.items()
        if any(rule)
    ]
    made, tables = CHANGE_ROWS.subn(lambda _: "".join(_lines(rows)), text, count=1)
    assert tables, "the page has no table with three columns"
    return made


def _properties(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _all_but(rule: Rule) -> str:
    """The properties of the request, by those that are kept."""
    return f"all but {_properties(name for name in PROPERTIES if name not in (*rule.of_request, *rule.restarts))}"


def _lines(rows: list[list[Any]]) -> Iterator[str]:
    yield from (f"| {' | '.join(map(str, row))} |\n" for row in rows)


PAGES: Final[dict[str, Callable[[str], str]]] = {
    "reference/settings.md": _settings,
    "reference/python-api.md": _python_api,
    "reference/worker-settings.md": _worker,
    "reference/errors.md": _errors,
    "reference/log-events.md": _log_events,
    "reference/metrics.md": _metrics,
    "reference/kept-properties.md": _job_changes,
}


if __name__ == "__main__":
    for name in PAGES:
        (DOCS / name).write_text(made(name), encoding="utf-8")

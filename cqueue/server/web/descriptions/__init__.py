"""The prose of the OpenAPI document, from which `make manual` generates the HTTP reference.

It is kept apart from the routes and structs, because many of those are generated or shared with the client, and because
only `GET /openapi.json` needs it. Types, ranges, roles and errors come from the code, so do not repeat them here.

Each Markdown file is a page of the reference. A section whose heading is a route, such as `## GET /jobs`, is the
description of that route, after the summary in its handler's docstring. The tests run its examples, in their order.

fields.toml has a table for each schema, and for each route with parameters. A field is described by the first of:

1. its entry in that table, where a leading `+` adds to the description of the field's type;
2. its entry in the table that `_like` names;
3. a line `name: text` in the docstring of its struct;
4. its entry in the table `*`;
5. the description of its type.

A last sentence `Default: ….` states a default that the schema lacks. `_about` replaces the rest of the struct's
docstring, and `_heading` gives the schema a section of its own. Cite a page as `docs/tasks/retries.md`.
"""

import re
import tomllib
from importlib.resources import files
from typing import Any, Final

import msgspec

from cqueue.server.core.types.settings import QueueSettings
from cqueue.server.web.schemas.queues import SETTINGS, QueueBody

PAGES: Final = (
    "jobs",
    "queues",
    "limits",
    "quotas",
    "schedules",
    "declarations",
    "erasure",
    "events",
    "output",
    "statistics",
    "cluster",
    "authentication",
)
DEFAULT: Final = re.compile(r" ?\bDefault: (.*)\.$")
"""The last sentence of a description, if it states the default."""

_ROUTE: Final = re.compile(r"[A-Z]+ /\S*")


class Descriptions:
    """The texts in this package's files.

    routes: {route: its description}.
    pages: the outline of the reference, for `x-pages`. A section without a description is a route.
    """

    def __init__(self) -> None:
        self._tables: dict[str, dict[str, str]] = tomllib.loads(_read("fields.toml"))
        self.routes: dict[str, str] = {}
        self.pages = [self._page(name) for name in PAGES]

    def _page(self, name: str) -> dict[str, Any]:
        top, *parts = re.split(r"^## (.+)$", _read(f"{name}.md"), flags=re.MULTILINE)
        title, _, introduction = top.removeprefix("# ").partition("\n")
        sections = []
        for heading, text in zip(parts[::2], parts[1::2], strict=True):
            if _ROUTE.fullmatch(heading):
                self.routes[heading] = text.strip()
                sections.append({"title": heading})
            else:
                sections.append({"title": heading, "description": text.strip()})
        return {"name": name, "title": title, "description": introduction.strip(), "sections": sections}

    def add_to_schema(self, name: str, schema: dict[str, Any]) -> None:
        """Describe a struct's schema and each of its fields, in place."""
        table = self._tables.get(name, {})
        about, in_docstring = _split_docstring(schema.get("description", ""), list(schema["properties"]))
        schema["description"] = " ".join(table["_about"].split()) if "_about" in table else about
        if "_heading" in table:
            schema["x-heading"] = table["_heading"]
        for field, described in schema["properties"].items():
            text = self.of_field(name, field, described.get("description", ""), in_docstring.get(field))
            if "Body" not in name:
                text = DEFAULT.sub("", text)
            if name == QueueBody.__name__ and SETTINGS[field].shown is not None:
                setting = SETTINGS[field]
                text = with_default(text, setting.from_core(getattr(QueueSettings(), setting.in_core)))
            schema["properties"][field] = described | {"description": text}

    def of_field(self, owner: str, field: str, of_type: str, in_docstring: str | None = None) -> str:
        """The description of a field or parameter. `owner` is the name of its schema or route."""
        specific = self._entry(owner, field) or in_docstring
        text = specific or self._entry("*", field) or of_type
        if text.startswith("+"):
            text = f"{of_type} {text[1:]}"
        return _as_sentence(text)

    def _entry(self, owner: str, field: str) -> str | None:
        table = self._tables.get(owner, {})
        if field not in table and "_like" in table:
            return self._entry(table["_like"], field)
        return table.get(field)


def with_default(text: str, default: Any) -> str:
    """Add the sentence that states a default to a description."""
    return f"{text} Default: `{msgspec.json.encode(default).decode()}`."


def _read(name: str) -> str:
    return files(__name__).joinpath(name).read_text(encoding="utf-8")


def _split_docstring(docstring: str, fields: list[str]) -> tuple[str, dict[str, str]]:
    """Split a struct's docstring into the text about the struct, and {field: text} from parts like `name: text`."""
    if not fields:
        return docstring, {}
    name = f"(?:{'|'.join(map(re.escape, fields))})"
    about, *parts = re.split(rf"(?:^|(?<=\. ))({name}(?:, {name})*): ", docstring, flags=re.MULTILINE)
    texts = {field: text for names, text in zip(parts[::2], parts[1::2], strict=True) for field in names.split(", ")}
    return about.strip(), texts


def _as_sentence(text: str) -> str:
    text = " ".join(text.split())
    return text and f"{text[0].upper()}{text[1:].removesuffix('.')}."

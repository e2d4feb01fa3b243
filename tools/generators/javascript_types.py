"""Generates the types of packages/javascript from docs/openapi.json: `python -m tools.generators.javascript_types`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from cqueue.client import explanations
from cqueue.server.web.http.spellings import NullableBody
from cqueue.server.web.serving.openapi import subclasses_of
from cqueue.text import hints
from cqueue.worker.engine import refusals
from tools.generators.openapi import COPY

PACKAGE: Final = Path(__file__).parents[2] / "packages" / "javascript"
TYPES: Final = PACKAGE / "src" / "api.ts"
HEAD: Final = """\
// Made from docs/openapi.json by `make contract`.

/** Any JSON value. */
export type Json = any;
"""
JSON: Final = "application/json"
PLAIN: Final = {"string": "string", "number": "number", "integer": "number", "boolean": "boolean", "null": "null"}

Schema = dict[str, Any]


def type_of(schema: Schema, *, is_sent: bool = False) -> str:  # noqa: PLR0911 - one for each kind of schema
    """The type of the values that a schema describes. is_sent: by a program, which may give a time as a `Date`."""
    if "$ref" in schema:
        return str(schema["$ref"]).rpartition("/")[2]
    if schema.get("type") == "boolean":
        schema = schema | schema.get("then", {})  # its `enum`
    if union := schema.get("anyOf", schema.get("oneOf")):
        return " | ".join(dict.fromkeys(type_of(each, is_sent=is_sent) for each in union))
    if "enum" in schema:
        return " | ".join(json.dumps(value) for value in schema["enum"])
    match schema.get("type"):
        case "array":
            item = type_of(schema["items"])
            return f"({item})[]" if " " in item else f"{item}[]"
        case "object" if "properties" in schema:
            return f"{{ {' '.join(field(name, schema, is_sent=is_sent) for name in schema['properties'])} }}"
        case "object":
            values = schema.get("additionalProperties", {})
            return f"Record<string, {type_of(values) if isinstance(values, dict) else 'Json'}>"
        case "string" if schema.get("format") == "date-time" and is_sent:
            return "string | Date"
        case None:
            return "Json"
        case plain:
            return PLAIN[plain]


def field(name: str, schema: Schema, *, is_sent: bool) -> str:
    """The declaration of a property."""
    described = schema["properties"][name]
    if isinstance(described.get("type"), list):  # a type and null; see `interfaces`
        described = described | {"type": described["type"][0]}
    kind = type_of(described, is_sent=is_sent)
    return f"{name}{'' if name in schema.get('required', ()) else '?'}: {kind};"


def comment(text: str, indent: str = "") -> str:
    """A comment before a declaration."""
    lines = text.split("\n")
    if len(lines) == 1:
        return f"{indent}/** {text} */\n" if text else ""
    return "".join([f"{indent}/**\n", *(f"{indent} * {line}".rstrip() + "\n" for line in lines), f"{indent} */\n"])


def interfaces(schemas: dict[str, Schema]) -> Iterator[str]:
    """A type for each schema."""
    for title, schema in schemas.items():
        about = comment(schema.get("description", ""))
        if "properties" not in schema:
            yield f"{about}export type {title} = {type_of(schema)};\n"
            continue
        fields = [
            f"{comment(each.get('description', ''), '  ')}  {field(name, schema, is_sent='Body' in title)}\n"
            for name, each in schema["properties"].items()
        ]
        # In these requests, `null` means the same as an omitted field. So the package has to handle only `undefined`.
        if title in {body.__name__ for body in subclasses_of(NullableBody)}:
            fields = [each.replace(" | null;", ";") for each in fields]
        yield f"{about}export interface {title} {{\n{''.join(fields)}}}\n"


def routes(paths: dict[str, dict[str, Schema]]) -> Iterator[str]:
    """What each route that speaks JSON takes and answers."""
    for path, methods in paths.items():
        for method, operation in methods.items():
            answers = [answer for status, answer in operation["responses"].items() if status.startswith("2")]
            if not answers or not all(JSON in answer.get("content", {JSON: 0}) for answer in answers):
                continue
            found = [
                type_of(answer["content"][JSON]["schema"]) if "content" in answer else "null" for answer in answers
            ]
            parameters = [each for each in operation.get("parameters", ()) if each["in"] != "header"]
            given = {
                "type": "object",
                "properties": {each["name"]: each["schema"] for each in parameters},
                "required": [each["name"] for each in parameters if each["required"]],
            }
            body = operation.get("requestBody", {}).get("content", {}).get(JSON, {}).get("schema")
            yield comment(operation["summary"], "  ")
            yield f'  "{method.upper()} {path}": {{\n'
            yield f"    parameters: {type_of(given, is_sent=True) if parameters else 'Record<string, never>'};\n"
            yield f"    body: {'undefined' if body is None else type_of(body)};\n"
            yield f"    answer: {' | '.join(dict.fromkeys(found))};\n  }};\n"


def made() -> str:
    """The generated module."""
    document = json.loads(COPY.read_text(encoding="utf-8"))
    parts = [HEAD, *interfaces(document["components"]["schemas"])]
    names = json.dumps(list(document["components"]["schemas"]["EnqueueBody"]["properties"]), indent=2)
    parts.append(f"{comment('@internal The fields of a new job.')}export const NEW_JOB_FIELDS = {names};\n")
    tables = [(hints, "OURS"), (hints, "REMARKS"), (hints, "INSTEAD"), (explanations, "REASONS")]
    for module, name in [*tables, (refusals, "REFUSALS"), (refusals, "REMEDIES")]:
        table = json.dumps(getattr(module, name), indent=2)
        parts.append(
            f"{comment(f'@internal From {module.__name__}.')}export const {name}: Record<string, string> = {table};\n"
        )
    about = "The parameters in path and query, the body and the answer of each route."
    parts.append(f"{comment(about)}export interface Routes {{\n{''.join(routes(document['paths']))}}}\n")
    return re.sub(r"[ \t]+\n", "\n", "\n".join(parts))


if __name__ == "__main__":
    TYPES.write_text(made(), encoding="utf-8")

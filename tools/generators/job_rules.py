"""Generates both clients' rules for a new job from the node's schema: `python -m tools.generators.job_rules`.

`Rule` in cqueue/client/job_checks.py describes the format.
"""

import json
from pathlib import Path
from typing import Any, get_args

import msgspec

from cqueue.server.core.types import constants
from cqueue.server.web.schemas import enqueue, fields
from cqueue.text.formatting import NOT_PLAIN, PLAIN_TEXT

ROOT = Path(__file__).parents[2]
JOB = msgspec.json.schema(enqueue.OneBody)
BOUNDS = dict.fromkeys(("minimum", "minLength"), "least")
BOUNDS |= dict.fromkeys(("maximum", "maxLength", "maxItems", "maxProperties"), "most")
QUEUE = msgspec.json.schema(fields.QueueName)["pattern"]
TAGS = get_args(fields.Tags)[1].extra_json_schema
DATA_TYPE = JOB["$defs"]["Attribute"]["properties"]["data_type"]["pattern"]
PATTERNS = {
    fields.PRINTABLE: ("^", ""),
    QUEUE: (r"^(?!\$|\.\.?$)[^/]*$", " that has no `/`, does not start with `$`, and is not `.` or `..`"),
    TAGS["propertyNames"]["pattern"]: ("^[^:]*$", " without `:`"),
    DATA_TYPE: (DATA_TYPE, ", such as String, Number, Binary or Number.price"),
}
"""For each pattern of the schema, what it demands of a printable string: as an expression, and in words."""
BASE64 = "^(?!=)(?:X{4})*(?:X{2}==|X{3}=|=*)$".replace("X", "[A-Za-z0-9+/]")
WORDS = {
    "integer": "a whole number from {least:,} to {most:,}",
    "number": "{least:,} to {most:,} seconds",
    "delay": "up to {most:,} seconds",
    "boolean": "a boolean",
    "string": "a string",
    "time": f"a time with a time zone, before the year {fields.RUN_AT_MAX.year}",
    "array": "a list of up to {most:,} items",
    "object": "up to {most:,} names with their values",
}


def rule_of(schema: dict[str, Any]) -> dict[str, Any]:
    """Convert a JSON schema."""
    if "$ref" in schema:
        schema = JOB["$defs"][schema["$ref"].rpartition("/")[2]]
    if "anyOf" in schema:
        first, second = map(rule_of, schema["anyOf"])
        return first | {"otherwise": second}
    if "enum" in schema:
        pattern = f"^({'|'.join(schema['enum'])})$"
        return {"type": "string", "pattern": pattern, "expected": f"one of {', '.join(schema['enum'])}"}
    if "properties" in schema:
        known = {name: rule_of(each) for name, each in schema["properties"].items() if name != "payload"}
        expected = "the fields of a job" if "queue" in known else f"the fields {', '.join(known)}"
        return {"type": "object", "fields": known, "required": schema["required"], "expected": expected}
    rule = {"type": "time" if schema.get("format") == "date-time" else schema["type"]}
    rule |= {bound: schema[name] for name, bound in BOUNDS.items() if name in schema}
    is_delay = rule["type"] == "number" and "least" not in rule
    rule["expected"] = WORDS["delay" if is_delay else rule["type"]].format(**rule)
    if rule["type"] == "time":
        rule["most"] = int(fields.RUN_AT_MAX.timestamp())
    if "pattern" in schema:
        rule["pattern"], words = PATTERNS[schema["pattern"]]
        rule["expected"] += f" of {rule.get('least', 0)} to {rule['most']} printable characters{words}"
    if "propertyNames" in schema:
        rule["names"] = rule_of({"type": "string", **schema["propertyNames"]})
    if items := schema.get("items") or schema.get("additionalProperties"):
        rule["items"] = rule_of(items)
    return rule


def made() -> dict[Path, str]:
    """The text of each generated file, by its path."""
    job = rule_of(JOB)
    job["fields"]["tags"]["items"] = rule_of(TAGS["additionalProperties"])  # msgspec leaves these limits out
    keys = [rule for name, rule in job["fields"].items() if name.endswith("_key")]
    for rule in (*keys, job["fields"]["tags"]["names"], job["fields"]["tags"]["items"]):
        rule["refused"] = NOT_PLAIN
        rule["expected"] = rule["expected"].replace("printable ", "") + f" ({PLAIN_TEXT})"
    rules = {
        "job": job,
        "excludes": [each["required"] for each in JOB["not"]["anyOf"]],
        "requires": JOB["x-requires"],
        "attribute_values": {
            "Number": {"type": "string", "pattern": f"^{fields._NUMBER.pattern}$", "expected": "a number, as a string"},
            "Binary": {"type": "string", "pattern": BASE64, "expected": "Base64"},
        },
        "backoff_seconds": fields.BackoffBody().seconds,
        "jobs_max": constants.ENQUEUE_JOBS_MAX,
        "dependencies_max": constants.ENQUEUE_PARENTS_MAX,
    }
    text = json.dumps(rules, indent=2)
    head = "// Made from the node's schema by `make contract`.\n"
    head += "// biome-ignore-all format: generated\n// biome-ignore-all lint: generated\n"
    return {
        ROOT / "cqueue/client/job_rules.json": f"{text}\n",
        ROOT / "packages/javascript/src/job-rules.ts": f"{head}\nexport const RULES = {text};\n",
    }


if __name__ == "__main__":
    for path, text in made().items():
        path.write_text(text, encoding="utf-8")

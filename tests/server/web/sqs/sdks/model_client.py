"""Calls operations in either protocol, as the service model describes them, and refuses what strict SDKs would.

Unlike SDKs it can send what the model forbids.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Any, Final
from urllib.parse import urlencode
from xml.etree import ElementTree as ET

from tests.server.web.sqs.sdks.service_model import CURRENT, QUERY, ServiceModel, record

JSON_TYPES: Final = {
    "string": str,
    "blob": str,
    "integer": int,
    "long": int,
    "boolean": bool,
    "list": list,
    "map": dict,
}

SHAPES: Final = {shape.get("error", {}).get("code", name): name for name, shape in QUERY.errors.items()} | {
    "MissingParameter": "MissingRequiredParameterException"
}
"""Errors by their codes. The model does not have the last one."""


class Refusal(Exception):
    """An error of SQS. shape: its name in the model. code: as SDKs show it."""

    def __init__(self, status: int, shape: str, code: str, message: str, *, is_sender: bool) -> None:
        super().__init__(status, shape, code, message)
        self.status, self.shape, self.code, self.message, self.is_sender = status, shape, code, message, is_sender


class ModelClient:
    """A client of one node."""

    model: ServiceModel

    def __init__(self, host: str, port: int) -> None:
        self._connection = HTTPConnection(host, port, timeout=60)

    def call(self, operation: str, parameters: dict[str, Any]) -> dict[str, Any]:
        """Call an operation. Both protocols have the same parameters and results.

        Raises:
            Refusal: the answer is an error.
            AssertionError: the answer is not as the model describes it.
        """
        try:
            result = self._call(operation, parameters)
        except Refusal as refusal:
            record(operation, parameters, errors=(refusal.shape,))
            raise
        record(operation, parameters, result)
        check(self.model, self.model.shape_of(operation, "output"), result, operation)
        return result

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _call(self, operation: str, parameters: dict[str, Any]) -> dict[str, Any]:
        raise NotImplementedError

    def _send(self, body: str, headers: dict[str, str]) -> tuple[int, dict[str, str], bytes]:
        self._connection.request("POST", "/", body.encode(), headers)
        response = self._connection.getresponse()
        return response.status, {name.lower(): text for name, text in response.getheaders()}, response.read()


def check(model: ServiceModel, shape: str, value: Any, where: str) -> None:
    """Compare a result with its shape: types, names, enums, and that nothing is null or an empty collection."""
    details = model.shapes.get(shape, {"type": "structure", "members": {}})
    kind = details["type"]
    assert type(value) is JSON_TYPES.get(kind, dict), f"{where} is {value!r}, and not a {kind}"
    if kind == "structure":
        assert value.keys() <= details["members"].keys(), f"{where} has {value}"
        for name, inner in value.items():
            check(model, details["members"][name]["shape"], inner, f"{where}.{name}")
    elif kind in {"list", "map"}:
        assert value, f"{where} is empty"
        for name, inner in value.items() if kind == "map" else enumerate(value):
            if kind == "map":
                check(model, details["key"]["shape"], name, f"a key of {where}")
            check(model, details["value" if kind == "map" else "member"]["shape"], inner, f"{where}.{name}")
    elif kind == "blob":
        b64decode(value, validate=True)
    assert value in details.get("enum", [value]), f"{where} is {value!r}"


class JsonClient(ModelClient):
    """The JSON protocol."""

    model = CURRENT

    def _call(self, operation: str, parameters: dict[str, Any]) -> dict[str, Any]:
        media = f"application/x-amz-json-{self.model.metadata['jsonVersion']}"
        target = f"{self.model.metadata['targetPrefix']}.{operation}"
        status, headers, body = self._send(json.dumps(parameters), {"Content-Type": media, "X-Amz-Target": target})
        assert headers["content-type"] == media
        answer: dict[str, Any] = json.loads(body)
        if status == 200:
            return answer
        assert answer.keys() == {"__type", "message"}
        code, fault = headers["x-amzn-query-error"].split(";")
        raise Refusal(status, answer["__type"].partition("#")[2], code, answer["message"], is_sender=fault == "Sender")


class QueryClient(ModelClient):
    """The query protocol: a form, with the names of the older model, and XML."""

    model = QUERY

    def _call(self, operation: str, parameters: dict[str, Any]) -> dict[str, Any]:
        fields = [("Action", operation), ("Version", self.model.metadata["apiVersion"])]
        fields += self._fields(self.model.shape_of(operation, "input"), parameters, "")
        media = "application/x-www-form-urlencoded; charset=utf-8"
        status, _, body = self._send(urlencode(fields), {"Content-Type": media})
        root = ET.fromstring(body)  # noqa: S314 - from our own node
        namespace = f"{{{self.model.metadata['xmlNamespace']}}}"
        for element in root.iter():
            assert element.tag.startswith(namespace)
            element.tag = element.tag.removeprefix(namespace)
        if status != 200:
            assert [each.tag for each in root] == ["Error", "RequestId"]
            kind, code, message = (root.findtext(f"Error/{name}", "") for name in ("Type", "Code", "Message"))
            shape = SHAPES.get(code, code)
            raise Refusal(status, shape, code, message, is_sender=kind == "Sender")
        assert root.tag == f"{operation}Response"
        assert root.find("ResponseMetadata/RequestId") is not None
        output = self.model.operations[operation].get("output")
        if output is None:
            assert [each.tag for each in root] == ["ResponseMetadata"]
            return {}
        wrapper = root.find(output["resultWrapper"])
        assert wrapper is not None
        result: dict[str, Any] = self._value(output["shape"], wrapper)
        return result

    def _fields(self, shape: str, value: Any, name: str) -> Iterator[tuple[str, str]]:
        """The fields of a value. name: of the value itself."""
        details = self.model.shapes[shape]
        if details["type"] == "structure" and isinstance(value, dict):
            for member, inner in value.items():
                about = details["members"][member]
                inner_name = about.get("locationName") or self.model.shapes[about["shape"]].get("locationName", member)
                yield from self._fields(about["shape"], inner, f"{name}.{inner_name}" if name else inner_name)
        elif details["type"] == "list":
            prefix = ".".join([*name.split(".")[:-1], details["member"]["locationName"]])
            for number, each in enumerate(value, 1):
                yield from self._fields(details["member"]["shape"], each, f"{prefix}.{number}")
        elif details["type"] == "map":
            for number, (key, each) in enumerate(value.items(), 1):
                yield f"{name}.{number}.{details['key']['locationName']}", key
                yield from self._fields(
                    details["value"]["shape"], each, f"{name}.{number}.{details['value']['locationName']}"
                )
        else:
            yield name, str(value)

    def _value(self, shape: str, element: ET.Element) -> Any:
        """The value in an element."""
        details = self.model.shapes[shape]
        if details["type"] == "structure":
            found: dict[str, Any] = {}
            names = {self._element_of(name, about): name for name, about in details["members"].items()}
            for child in element:
                member = names[child.tag]
                inner = self.model.shapes[details["members"][member]["shape"]]
                if inner["type"] == "list":
                    found.setdefault(member, []).append(self._value(inner["member"]["shape"], child))
                elif inner["type"] == "map":
                    key, value = (child.find(inner[part]["locationName"]) for part in ("key", "value"))
                    assert key is not None
                    assert value is not None
                    found.setdefault(member, {})[key.text] = self._value(inner["value"]["shape"], value)
                else:
                    assert member not in found
                    found[member] = self._value(details["members"][member]["shape"], child)
            return found
        text = element.text or ""
        if details["type"] == "boolean":
            return {"true": True, "false": False}[text]
        return int(text) if details["type"] in {"integer", "long"} else text

    def _element_of(self, name: str, about: dict[str, Any]) -> str:
        """The element of a member. Lists have one for each of their own."""
        inner = self.model.shapes[about["shape"]]
        found: str = inner["member"]["locationName"] if inner["type"] == "list" else about.get("locationName", name)
        return found

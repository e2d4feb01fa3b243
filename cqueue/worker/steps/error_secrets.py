"""Decides which values of an error are never stored: credentials, bodies of requests, and hidden SQL parameters.

A value is judged by its name and by the values beside it. No string is searched, so a message stays as it is.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal
from enum import Enum
from http import HTTPMethod
from types import NoneType
from typing import Any, Final

_CREDENTIAL: Final = re.compile(
    r"(authorization|cookies?|api.?key|password|secret|(access|auth|refresh|security|session).?token)$", re.IGNORECASE
)
_SECRET_KEY: Final = re.compile(r"secret_?(access_?)?key$", re.IGNORECASE)
_REQUEST_BODY: Final = re.compile(r"request.?(body|content|data|json|payload)", re.IGNORECASE)
_BODY: Final = re.compile(r"_?(body|content|data|files|form|json|payload)", re.IGNORECASE)
_STATUS: Final = ("status", "status_code", "statusCode")
_PUBLIC_HEADER: Final = re.compile(r"retry|rate-?limit|request-?id|^date$|^content-(type|length)$", re.IGNORECASE)


def is_secret_attribute(name: str, attributes: Mapping[str, Any], *, of_error: bool) -> bool:
    """Whether one of these attributes is dropped. The `body` of an error itself is that of the response, and stays."""
    if _CREDENTIAL.search(name) or _is_secret_key(name, attributes[name]):
        return True
    if name == "auth" and not of_error:
        return has_auth(attributes)
    if name == "params" and attributes.get("hide_parameters") is True:  # Otherwise SQLAlchemy's message shows them.
        return True
    return _is_sent_body(name, attributes, may_be_request=not of_error)


def is_secret_item(key: object, items: Mapping[Any, Any]) -> bool:
    """Whether an item of a dict is dropped. A list under `password` stays, because it has the field's messages."""
    if not isinstance(key, str):
        return False
    if _CREDENTIAL.search(key) and issubclass(type(items[key]), str | bytes):
        return True
    return _is_secret_key(key, items[key]) or _is_sent_body(key, items, may_be_request=True)


def has_auth(attributes: Mapping[str, Any]) -> bool:
    """Whether an object has a login under `auth`, as the parsed URL of a proxy has in `requests`."""
    return may_be_secret(attributes.get("auth"))


def may_be_secret(value: Any) -> bool:
    """Whether a value is anything but None, a boolean, a number or the member of an enum."""
    kind = type(value)
    return kind not in {NoneType, bool, int, float, Decimal} and not issubclass(kind, Enum)


def is_credential_text(key: str, value: Any) -> bool:
    """Whether an item of a dict is one that version 1.5 has dropped, too."""
    return issubclass(type(value), str) and bool(_CREDENTIAL.search(key))


def are_headers(name: str, value: Any) -> bool:
    """Whether an attribute or item has HTTP headers."""
    return name.lower().endswith(("headers", "hdrs")) and hasattr(type(value), "items")


def without_secrets(plain: Any) -> Any:
    """A copy of JSON without the items that are dropped."""
    if isinstance(plain, dict):
        return {key: without_secrets(each) for key, each in plain.items() if not is_secret_item(key, plain)}
    return list(map(without_secrets, plain)) if isinstance(plain, list) else plain


def is_secret_pair(value: Any) -> bool:
    """Whether a value is a named pair such as `("authorization", "Bearer …")`, as in the metadata of gRPC."""
    is_pair = issubclass(type(value), tuple) and type(value) is not tuple and len(value) == len(("name", "value"))
    return is_pair and type(value[0]) is str and is_secret_item(value[0], {value[0]: value[1]})


def has_form_secret(items: Mapping[Any, Any]) -> bool:
    """Whether a dict has a list of plain strings under a key such as `password`, as the data of a web form has."""
    lists = [each for key, each in items.items() if type(each) is list and _CREDENTIAL.search(str(key))]
    return any(type(text) is str for each in lists for text in each)


def public_headers(headers: Any) -> dict[str, str | None]:
    """HTTP headers by their names in lower case, with None for each value that might be a secret."""
    return {key.lower(): str(text) if _PUBLIC_HEADER.search(key) else None for key, text in headers.items()}


def _is_secret_key(name: str, value: Any) -> bool:
    return issubclass(type(value), str | bytes) and bool(_SECRET_KEY.search(name))


def _is_sent_body(name: str, values: Mapping[str, Any], *, may_be_request: bool) -> bool:
    if values[name] is None:
        return False
    if _REQUEST_BODY.search(name):
        return True
    return may_be_request and bool(_BODY.fullmatch(name)) and _is_request(values)


def _is_request(values: Mapping[str, Any]) -> bool:
    """Whether the values have an HTTP method, and no status, as a response would."""
    method = values.get("method")
    has_method = issubclass(type(method), str) and str.upper(values["method"]) in HTTPMethod.__members__
    return has_method and not any(name in values for name in _STATUS)

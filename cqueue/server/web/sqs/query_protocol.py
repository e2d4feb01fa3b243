"""The query protocol of SQS: forms in, XML out. Older clients use it, such as boto3 up to 1.28.80.

It translates to and from the parameters and results of the JSON protocol, and knows neither actions nor queues. Fields
that no action has are ignored, such as those of old signatures.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import unquote_to_bytes
from xml.sax.saxutils import escape

from cqueue.server.web.sqs.errors import SqsError

NOT_IN_XML: Final = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Matches a character that XML does not allow."""
NAMESPACE: Final = "http://queue.amazonaws.com/doc/2012-11-05/"
FIELDS_MAX: Final = 10_000
"""The most fields that a form may have. The largest useful form has 10 messages with 50 attributes of 4 fields."""

_DOTS_MAX: Final = 5
"""The most dots in a field's name, as in `SendMessageBatchRequestEntry.1.MessageAttribute.1.Value.StringValue`."""
_TEXTS: Final = frozenset({
    "BinaryValue",
    "DataType",
    "DestinationArn",
    "Id",
    "MessageBody",
    "MessageDeduplicationId",
    "MessageGroupId",
    "NextToken",
    "QueueName",
    "QueueNamePrefix",
    "QueueOwnerAWSAccountId",
    "QueueUrl",
    "ReceiptHandle",
    "ReceiveRequestAttemptId",
    "SourceArn",
    "StringValue",
    "TaskHandle",
})  # fmt: skip
_INTEGERS: Final = frozenset({
    "DelaySeconds",
    "MaxNumberOfMessages",
    "MaxNumberOfMessagesPerSecond",
    "MaxResults",
    "VisibilityTimeout",
    "WaitTimeSeconds",
})  # fmt: skip
_LISTS: Final = {
    "AttributeName": "AttributeNames",
    "MessageAttributeName": "MessageAttributeNames",
    "MessageAttributeNames": "MessageAttributeNames",  # kombu's name for it
    "MessageSystemAttributeName": "MessageSystemAttributeNames",
    "TagKey": "TagKeys",
}
"""Lists of text in requests: the name in a form, and that in JSON."""
_MAPS: Final = {
    "Attribute": ("Attributes", "Name"),
    "MessageAttribute": ("MessageAttributes", "Name"),
    "MessageSystemAttribute": ("MessageSystemAttributes", "Name"),
    "Tag": ("Tags", "Key"),
}
"""Parameters that are maps: {name in forms and XML: (name in JSON, name of the field with an entry's key)}."""
_MAPS_IN_JSON: Final = {json: (name, key) for name, (json, key) in _MAPS.items()}
_ELEMENTS: Final = {
    "Failed": "BatchResultErrorEntry",
    "Messages": "Message",
    "QueueUrls": "QueueUrl",
    "Results": "ListMessageMoveTasksResultEntry",
    "queueUrls": "QueueUrl",
}
"""Lists in results: the name in JSON, and that of each element in XML."""
_WITHOUT_RESULT: Final = frozenset({
    "ChangeMessageVisibility",
    "DeleteMessage",
    "DeleteQueue",
    "PurgeQueue",
    "SetQueueAttributes",
    "TagQueue",
    "UntagQueue",
})  # fmt: skip

_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_INTEGER: Final = re.compile(r"-?[0-9]{1,18}")
_NUMBER: Final = re.compile(r"[1-9][0-9]{0,8}")


@dataclass(slots=True)
class _Field:
    """A node in the tree of a form's dotted field names. `parts` has its children, by the next part of the name."""

    name: str
    value: str | None = None
    parts: dict[str, _Field] = field(default_factory=dict)

    def part(self, name: str) -> _Field:
        if name not in self.parts:
            self.parts[name] = _Field(f"{self.name}.{name}" if self.name else name)
        return self.parts[name]

    def elements(self) -> list[_Field]:
        """Return the list elements below this field, sorted by number. Old clients do not number a single element.

        The numbers may have gaps.
        """
        if self.parts and all(map(_NUMBER.fullmatch, self.parts)):
            return [self.parts[number] for number in sorted(self.parts, key=int)]
        return [self] if self.value or self.parts else []


def decode(form: bytes) -> tuple[str, dict[str, Any]]:
    """The action of a request, and its parameters as the JSON protocol has them."""
    fields = _parse(form)
    action = fields.part("Action").value
    if not action:
        raise SqsError("MissingAction", "The request has no Action parameter.")
    parameters = _parameters(action, fields)
    if action.endswith("Batch"):
        parameters.setdefault("Entries", [])  # an empty list has no field of its own
    if action == "CreateQueue" and "Tags" in parameters:
        parameters["tags"] = parameters.pop("Tags")
    return action, parameters


def encode(action: str, result: Mapping[str, Any], request_id: str) -> bytes:
    """The answer to a request that succeeded. result: as the JSON protocol has it."""
    content = "" if action in _WITHOUT_RESULT else _element(f"{action}Result", _content(action, result))
    metadata = _element("ResponseMetadata", _element("RequestId", _text(request_id)))
    return _document(f"{action}Response", content + metadata)


def encode_error(error: SqsError, request_id: str) -> bytes:
    """The answer to a request that failed."""
    parts = {"Type": "Sender" if error.is_sender else "Receiver", "Code": error.code, "Message": error.message}
    content = "".join(_element(name, _text(text)) for name, text in parts.items()) + "<Detail/>"
    return _document("ErrorResponse", _element("Error", content) + _element("RequestId", _text(request_id)))


def _parse(form: bytes) -> _Field:
    """Parse a form into a tree of its dotted field names. Refuse a field that occurs twice."""
    if form.count(b"&") >= FIELDS_MAX:
        raise SqsError("MalformedQueryString", f"The request has more than {FIELDS_MAX} fields.")
    if _BAD_ESCAPE.search(form):
        raise SqsError(
            "MalformedQueryString",
            "Invalid URL encoding in the request: a percent sign is not followed by two hexadecimal digits.",
        )
    root = _Field("")
    for pair in form.replace(b"+", b" ").split(b"&"):
        try:
            name, _, value = (unquote_to_bytes(part).decode() for part in pair.partition(b"="))
        except UnicodeDecodeError:
            raise SqsError("MalformedQueryString", "The request is not encoded in UTF-8.") from None
        if not name or name.count(".") > _DOTS_MAX:
            continue
        found = root
        for part in name.split("."):
            found = found.part(part)
        if found.value is not None:
            raise SqsError("MalformedQueryString", f"The field {_quoted(name)} occurs more than once.")
        found.value = value
    return root


def _parameters(action: str, fields: _Field) -> dict[str, Any]:
    """Convert form fields to their JSON form: the parameters of a request, a batch entry, or an attribute value."""
    found: dict[str, Any] = {}
    for name, each in fields.parts.items():
        if name in _TEXTS and each.value is not None:
            found[name] = each.value
        elif name in _INTEGERS and each.value is not None:
            found[name] = _integer(each)
        elif name in _LISTS:
            found.setdefault(_LISTS[name], []).extend(_value(element) for element in each.elements())
        elif name in _MAPS:
            found[_MAPS[name][0]] = _map(action, name, each)
        elif name == f"{action}RequestEntry":
            found["Entries"] = [_parameters(action, entry) for entry in each.elements()]
    return found


def _map(action: str, name: str, pairs: _Field) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for pair in pairs.elements():
        key = _value(pair.part(_MAPS[name][1]))
        if key in found:
            raise SqsError("InvalidParameterValueException", f"{name} {_quoted(key)} occurs more than once.")
        value = pair.part("Value")
        # The values of message attributes are structures.
        found[key] = _parameters(action, value) if value.parts else _value(value)
    return found


def _value(element: _Field) -> str:
    if element.value is None:
        raise SqsError("MissingRequiredParameterException", f"The request must contain {_quoted(element.name)}.")
    return element.value


def _integer(element: _Field) -> int:
    text = _value(element)
    if not _INTEGER.fullmatch(text):
        reason = f"Value {_quoted(text)} for parameter {element.name} is invalid. Reason: Must be an integer."
        raise SqsError("InvalidParameterValueException", reason)
    return int(text)


def _quoted(text: str) -> str:
    """Shorten a client's text to 100 characters, to quote it in an error message."""
    return text if len(text) <= 100 else f"{text[:100]}…"  # noqa: PLR2004


def _content(action: str, value: Any) -> str:
    if isinstance(value, Mapping):
        return "".join(_member(action, name, member) for name, member in value.items())
    if isinstance(value, bool):
        return "true" if value else "false"
    return _text(str(value))


def _member(action: str, name: str, value: Any) -> str:
    """Encode one field of a result as XML. A list or map becomes one element per entry, without an enclosing one."""
    if name in _MAPS_IN_JSON:
        element, key = _MAPS_IN_JSON[name]
        pairs = ((_element(key, _text(each)), _element("Value", _content(action, value[each]))) for each in value)
        return "".join(_element(element, "".join(pair)) for pair in pairs)
    if isinstance(value, list):
        element = _ELEMENTS.get(name, f"{action}ResultEntry")
        return "".join(_element(element, _content(action, each)) for each in value)
    return _element(name, _content(action, value))


def _element(name: str, content: str) -> str:
    return f"<{name}>{content}</{name}>"


def _text(text: str) -> str:
    """Escape text for XML, including carriage returns, which parsers would otherwise turn into newlines."""
    return escape(NOT_IN_XML.sub("\ufffd", text), {"\r": "&#13;"})


def _document(name: str, content: str) -> bytes:
    return f'<?xml version="1.0"?>\n<{name} xmlns="{NAMESPACE}">{content}</{name}>'.encode()

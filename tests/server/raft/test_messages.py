"""Nodes send what `cqueue.server.raft.messages` declares. mypy checks what their handlers read."""

import ast
from pathlib import Path

import cqueue
from cqueue.server.raft.messages import FIELDS


def test_each_type_that_the_code_sends_is_declared_with_its_fields():
    root, sent = Path(cqueue.__file__).with_name("server"), {"origin", "request_vote", "response_vote", "timeout_now"}
    for file in [*root.glob("raft/*.py"), *root.glob("replica/*.py")]:
        for node in ast.walk(ast.parse(file.read_bytes())):
            match node:
                case ast.Call(ast.Attribute(attr="_send" | "send_message"), [_, ast.Constant(str(kind))], fields):
                    sent.add(kind)
                    assert {field.arg for field in fields} <= {None, *FIELDS[kind].__annotations__}, kind
    assert sent == set(FIELDS)

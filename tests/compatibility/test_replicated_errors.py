"""Error texts that are part of the replicated state.

A rejected command is stored in the client's session and hashed with the rest of the state. If two
builds word the rejection differently, their replicas diverge and raise the corruption alarm.
Reword these texts where they are displayed, never in the state machines.
"""

from __future__ import annotations

import ast

import pytest

from neuro.cluster.kv import command_result
from neuro.cluster.kv.limits import find_key_error
from tests.lint.repository import ROOT

REPLICATED_TEXTS = {
    "kv/commands.py": {"not a command", "not a command of this version", "not msgpack"},
    "kv/apply.py": {
        "`{}` is a whole number, 0 or more",
        "a comparison is key, field, relation, operand",
        "a comparison needs a revision or a value",
        "a field is `value`, `version`, `create_revision`, `mod_revision`, `lease`",
        "a relation is one of `=`, `!=`, `<`, `>`",
        "a transaction is three lists",
        "a transaction writes a key at most once",
        "a value is bytes",
        "an operation is `put` key value lease, `delete` key, or `get` key",
        "an operation is a list",
        "state bytes",
        "that revision is yet to come",
        "transaction bytes",
        "transaction items",
    },
    "kv/leases.py": {"a lease lasts {} to {} ms", "leases"},
    "metadata/commands.py": {
        "a secret is cut",
        "a secret without its name",
        "no count",
        "not a command",
        "not a command of this version",
        "records are cut",
    },
    "metadata/state_machine.py": {
        "a command is cut",
        "a join is cut",
        "a join is out of range",
        "a load is out of range",
        "a purge is out of range",
        "a secret is out of range",
        "access patterns are out of range",
        "no such command",
        "nodes",
        "records are cut",
    },
    "metadata/purges_patterns_and_secrets.py": {"secrets"},
}


def collect_error_texts(file: str) -> set[str]:
    """Return the string arguments of the errors that a module below `neuro/cluster` creates."""
    texts = set()
    for node in ast.walk(ast.parse((ROOT / "neuro/cluster" / file).read_text())):
        if isinstance(node, ast.Call) and ast.unparse(node.func) in (
            "CommandRejected",
            "ValueError",
            "make_invalid_request",
        ):
            for argument in (*node.args, *(keyword.value for keyword in node.keywords)):
                parts = argument.values if isinstance(argument, ast.JoinedStr) else [argument]
                text = "".join(
                    str(part.value) if isinstance(part, ast.Constant) else "{}" for part in parts
                )
                if text != "{}":
                    texts.add(text)
    return texts


@pytest.mark.parametrize("file", REPLICATED_TEXTS)
def test_rejection_texts_are_unchanged(file: str) -> None:
    assert REPLICATED_TEXTS[file] <= collect_error_texts(file)


@pytest.mark.parametrize(
    ("key", "text"),
    [
        (7, "a key is text"),
        ("", "a key is not empty"),
        ("\ud800", "a key is valid Unicode"),
        ("k" * 5_000, "a key has at most 1024 bytes, this one 5000"),
        ("a\n", "a key has no control characters"),
    ],
    ids=["type", "empty", "surrogate", "long", "control"],
)
def test_invalid_key_texts_are_unchanged(key: object, text: str) -> None:
    assert find_key_error(key) == text


def test_result_codes_are_unchanged() -> None:
    assert {value for name, value in vars(command_result).items() if name.isupper()} >= {
        *("ok", "not_found", "invalid_key", "invalid_request", "value_too_large"),
        *("compare_failed", "lease_not_found", "limit_reached", "session_expired"),
        *("session_stale", "session_full", "compacted"),
    }

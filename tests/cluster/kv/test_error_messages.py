"""Replicated error texts are translated before a user sees them."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from neuro import cluster
from neuro.cluster.kv import CommandResult, find_key_error
from neuro.cluster.kv.error_messages import describe_rejection, translate_reason

SOURCES = ("kv/apply", "kv/commands", "metadata/commands", "metadata/state_machine")


@pytest.mark.parametrize("source", SOURCES)
def test_every_constant_reason_has_a_translation(source: str) -> None:
    tree = ast.parse((Path(cluster.__file__).parent / f"{source}.py").read_text(encoding="utf-8"))
    reasons = [
        str(node.args[0].value)
        for node in ast.walk(tree)
        if isinstance(node, ast.Call)
        and ast.unparse(node.func) in ("make_invalid_request", "ValueError")
        and isinstance(node.args[0], ast.Constant)
    ]
    assert reasons
    assert [reason for reason in reasons if translate_reason(reason) == reason] == []


@pytest.mark.parametrize(
    ("key", "message"),
    [
        (7, "invalid key: expected a string"),
        ("", "invalid key: must not be empty"),
        ("\ud800", "invalid key: not valid Unicode"),
        ("a\n", "invalid key: must not contain control characters"),
        ("k" * 1_025, "key too long: 1025 bytes, the limit is 1024"),
    ],
    ids=["type", "empty", "surrogate", "control", "length"],
)
def test_an_invalid_key_is_explained(key: object, message: str) -> None:
    assert (
        describe_rejection(CommandResult("invalid_key", 0, {"reason": find_key_error(key)}))
        == message
    )


def test_an_unknown_reason_or_code_is_shown_unchanged() -> None:
    assert (
        describe_rejection(CommandResult("invalid_request", 0, {"reason": "new text"}))
        == "new text"
    )
    assert describe_rejection(CommandResult("new_code", 0, {})) == "new code"

"""The error messages of rejected commands."""

from __future__ import annotations

import pytest

from neuro.kvstore.state_machine import CommandResult, find_key_error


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
    assert CommandResult("invalid_key", 0, {"reason": find_key_error(key)}).message == message


def test_an_unknown_reason_or_code_is_shown_unchanged() -> None:
    assert CommandResult("invalid_request", 0, {"reason": "new text"}).message == "new text"
    assert CommandResult("new_code", 0, {}).message == "new code"

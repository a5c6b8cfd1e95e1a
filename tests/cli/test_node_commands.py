"""Aliases of the `ctl` subcommands that inspect a node, and the advice of `ctl explain`."""

from __future__ import annotations

from typing import Any

import pytest

from neuro.cli.admin_client import AdminClient
from neuro.cli.main import main
from tests.cli.parsing import parse


def test_dash_one_is_an_option_and_not_a_negative_number() -> None:
    assert parse(["ctl", "site", "top", "-1"])["once"]


@pytest.mark.parametrize(
    ("revision", "expected", "unexpected"),
    [(None, "config reload", "config push"), ({"revision": 2}, "config push", "config reload")],
)
def test_explain_names_the_command_that_applies_its_advice(
    revision: object,
    expected: str,
    unexpected: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    decision = dict.fromkeys(("cache_status", "reason", "explanation", "source"), "x")
    advice = {"text": "To cache it", "lines": ["[[site.ttl]]"]}
    responses: dict[str, Any] = {
        "/api/v1/explain": {"node": "1", "decision": decision, "advice": advice},
        "/api/v1/status": {"revision": revision},
    }
    monkeypatch.setattr(
        AdminClient, "request", lambda _self, endpoint, _body: responses[endpoint.path]
    )
    assert main(["ctl", "explain", "http://a.test/", "--admin", "127.0.0.1:1"]) == 0
    output = capsys.readouterr().out
    assert expected in output
    assert unexpected not in output

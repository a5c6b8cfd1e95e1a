"""A deterministic short run of `make soak NAME=ranges`: a few thousand range requests in random order.

A failure prints its history and the command that reproduces it.
"""

from __future__ import annotations

import pytest

from tests.soak import ranges

VISIT_COUNT = 1_500


@pytest.mark.slow
def test_every_response_matches_its_request(capsys: pytest.CaptureFixture[str]) -> None:
    status = ranges.main(["--seed", "1", "--count", str(VISIT_COUNT)])
    assert status == 0, capsys.readouterr().out


def test_a_wrong_byte_is_found(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    right = ranges.find_body_fault
    monkeypatch.setattr(
        ranges,
        "find_body_fault",
        lambda file, request, reply, body: right(file, request, reply, body[:-1] + b"!"),
    )
    assert ranges.main(["--seed", "1", "--count", "50"]) == 1
    told = capsys.readouterr().out
    assert "wrong bytes" in told
    assert "the same again: python -m tests.soak.ranges --seed" in told

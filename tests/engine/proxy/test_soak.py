"""Short floods and stampedes."""

from __future__ import annotations

import pytest

from tests.soak import stampede


@pytest.mark.slow
def test_a_flood_of_unique_urls_fails_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    args = ["flood", "--seconds", "2", "--clients", "8", "--memory", "16MiB"]
    assert stampede.main(args) == 0, capsys.readouterr().out


@pytest.mark.slow
def test_a_stampede_contacts_the_origin_once(capsys: pytest.CaptureFixture[str]) -> None:
    assert stampede.main(["stampede", "--clients", "200", "--delay", "1"]) == 0, (
        capsys.readouterr().out
    )

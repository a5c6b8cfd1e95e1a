"""Tests of which changes to the cluster configuration count as a removal."""

from __future__ import annotations

import pytest

from neuro.config.removals import list_removals

ZONE = '[zone]\nname = "cdn.test"\n'
SITE = '[[site]]\nhosts = ["a.test", "www.a.test"]\n'
DEFAULT = '[origin]\nurl = "http://o"\n'


@pytest.mark.parametrize(
    ("new", "removals"),
    [
        (ZONE + DEFAULT + SITE, []),
        (ZONE + DEFAULT + '[[site]]\nname = "renamed"\nhosts = ["A.test"]\n', []),
        (ZONE + DEFAULT, ["site a.test, www.a.test"]),
        (ZONE + SITE, ["the default site"]),
        (DEFAULT + SITE, ["DNS zone cdn.test"]),
        (ZONE.replace("cdn", "other") + DEFAULT + SITE, ["DNS zone cdn.test"]),
        ("site = 1", []),
        ("[", []),
    ],
)
def test_removed_sites_and_zones_are_listed(new: str, removals: list[str]) -> None:
    assert list_removals(ZONE + DEFAULT + SITE, new) == removals

"""Python encodes the engine's settings by position, so both sides must list them in one order."""

from __future__ import annotations

import re
from dataclasses import fields

from neuro.edge.engine_fetches import build_fetch_settings
from neuro.edge.peers.settings import SharingRules
from neuro.engine.cache.site_cache_settings import NATIVE_MEMBERS
from neuro.engine.http.caching import HeuristicRule
from tests.support.edge import Edge
from tests.support.repository import ROOT


def list_members(file: str, struct: str) -> list[str]:
    source = (ROOT / "zig/src" / file).read_text()
    body = source.split(f"pub const {struct} = struct {{")[1].partition("\n};")[0]
    return re.findall(r"^    (\w+):", body, re.MULTILINE)


async def test_fetch_settings_have_the_order_of_the_engine(edge: Edge) -> None:
    site = edge.service.sites.find(b"site.test")
    assert site is not None
    names = list(build_fetch_settings(site, edge.service.settings))
    assert names == list_members("rules/fetch_settings.zig", "FetchSettings")


def test_the_cache_policy_has_the_order_of_the_engine() -> None:
    assert list(NATIVE_MEMBERS) == list_members("http/caching/types.zig", "Policy")
    assert list(HeuristicRule._fields) == list_members("http/caching/types.zig", "Heuristic")


def test_sharing_rules_have_the_order_of_the_engine() -> None:
    names = [field.name for field in fields(SharingRules)]
    assert names == list_members("shared/cluster.zig", "Rules")

"""Explain leads with the cause of a miss, lists stored variants, and works on every node."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.ctl.explain import describe, summarize
from neuro.config import load_config
from tests.support.checked_lists import publish_list
from tests.support.edge import poll_until, run_edge
from tests.support.explain import explain
from tests.support.peer_cluster import run_cluster
from tests.support.site_toml import TEXT, read_site

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.edge import Edge
    from tests.support.scripted_origin import ScriptedOrigin

FRESH = b"Cache-Control: max-age=600"


def format_lines(document: Any) -> list[str]:
    return [line.strip() for line in describe("URL", document | {"node": "1"})]


async def test_summary_has_the_answer_in_about_12_lines(origin: ScriptedOrigin) -> None:
    origin.gives(b"/", b"page", TEXT)
    origin.gives(b"/form", b"page", TEXT, b"Set-Cookie: csrf=1")
    origin.gives(b"/api", b"{}", b"Content-Type: application/json")
    cases = {
        (b"/",): r"HIT.*\[\[site.ttl\]\].*fresh for \d+ s",
        (b"/", b"Cookie: session=1"): r"BYPASS.*\[\[site.bypass\]\]",
        (b"/form",): "not cacheable.*set-cookie:csrf",
        (b"/api",): "not cacheable.*override.*config reload",
    }
    async with run_edge(origin.url, rules=read_site('recipe = "website"')) as edge:
        publish_list(edge, b"/")
        for request, pattern in cases.items():
            await edge.get(*request)
            lines = [*summarize("URL", explain(edge, *request) | {"node": "1"})]
            assert len(lines) <= 13 and re.search(pattern, " ".join(lines)), lines


async def test_first_line_says_why_the_response_was_not_stored(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/a", b"page", b"Cache-Control: private")
    assert format_lines(explain(edge, b"/a"))[2] == "MISS: uri-miss"
    await edge.get(b"/a")
    await poll_until(lambda: explain(edge, b"/a")["storability"] is not None)
    assert format_lines(explain(edge, b"/a"))[2] == "MISS: not cacheable (private)"


async def test_stored_variants_are_listed(origin: ScriptedOrigin, edge: Edge) -> None:
    origin.gives(b"/a", b"page", FRESH, b"Vary: Accept-Language")
    await edge.get(b"/a")
    await edge.get(b"/a", b"Accept-Language: de")
    lines = format_lines(explain(edge, b"/a", b"Accept-Language: fr"))
    first, second = lines[lines.index("stored variants") + 1 :][:2]
    assert first.startswith("accept-language: (absent); status 200, 4 bytes, fresh")
    assert second.startswith("accept-language: de; ")


@pytest.mark.parametrize("name", [b"Cookie", b"X-Api-Key"])
async def test_variants_do_not_reveal_credentials(
    origin: ScriptedOrigin, edge: Edge, name: bytes
) -> None:
    origin.gives(b"/a", b"page", FRESH, b"Vary: " + name)
    await edge.get(b"/a", name + b": _ga=secret")
    document = explain(edge, b"/a")
    assert len(document["variants"]) == 1
    assert "secret" not in json.dumps(document)


async def test_advice_for_vary_cookie_makes_clients_share_the_response(
    origin: ScriptedOrigin, edge: Edge, tmp_path: Path
) -> None:
    origin.gives(b"/a", b"page", FRESH, b"Vary: Cookie")
    await edge.get(b"/a", b"Cookie: _ga=1")
    lines = explain(edge, b"/a")["advice"]["lines"]
    file = tmp_path / "config.toml"
    file.write_text("\n".join(["[[site]]", 'hosts = ["*"]', f'origins = ["{origin.url}"]', *lines]))
    (site,) = load_config({}, {}, config_file=file).config.sites
    async with run_edge(origin.url, rules=site) as advised:
        for _ in range(2):  # The second request waits until the copy is stored.
            await advised.get(b"/a", b"Cookie: _ga=1")
        assert b"; hit" in (await advised.get(b"/a", b"Cookie: _ga=2")).cache_status
        assert b"bypass" in (await advised.get(b"/a", b"Cookie: session=1")).cache_status
        assert explain(advised, b"/a")["advice"] is None


@pytest.mark.usefixtures("patient_peers")
async def test_node_that_fetched_through_a_peer_knows_the_reason(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"page", FRESH, b"Set-Cookie: a=1")
    async with run_cluster(run_edge, origin.url) as cluster:
        owner, other_node, other = cluster.ranked(b"/a")
        owner.control.membership.begin_anew()  # A new owner first looks the key up on its peers.
        await other.edge.get(b"/a")
        document = explain(other.edge, b"/a")
        assert format_lines(document)[2] == "MISS: not cacheable (set-cookie)"
        assert 'remove = ["Set-Cookie"]' in document["advice"]["lines"]
        document = explain(other_node.edge, b"/a")
        assert other_node.received["miss"] == 1
        assert document["events"] == [], "a peer's lookup is not a failed client request"
        assert any(f"on node {owner.node}, which owns" in line for line in format_lines(document))

"""Who may send PURGE requests to the edge port, what they select, and how errors are reported."""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import replace
from ipaddress import ip_network
from typing import TYPE_CHECKING

import pytest

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.config.sites.purge import PurgeConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.http.bearer_auth import Tokens
from neuro.engine.settings import EdgeSettings, OriginSettings, SiteSettings
from neuro.engine.storage import ObjectStore
from neuro.features.purge.feature import PurgeFeature
from neuro.features.purge.purger import PurgeBusy
from neuro.native import Slab
from tests.engine.engine_driver import listen_settings
from tests.support.assembled_edge import AssembledEdge
from tests.support.edge import Client, Reply
from tests.support.site_settings import make_site_settings

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

ALLOWED, OUTSIDER, PROXY = "127.0.0.2", "127.0.0.3", "127.0.0.4"
ORIGIN, REMOTE_ALLOWED = "192.0.2.2", "192.0.2.9"
"""Tests use only loopback, so the trusted proxy reports these addresses."""
FROM_ORIGIN = f"X-Forwarded-For: {ORIGIN}"
FROM_ALLOWED = f"X-Forwarded-For: {REMOTE_ALLOWED}"
TOKEN = "Authorization: Bearer secret"


def make_site(host: str, origin: str, recipe: str | None = None) -> SiteSettings:
    url = f"http://{origin}:1"
    rules = SiteConfig(hosts=(host,), origins=(OriginEntry(url),), recipe=recipe)
    return make_site_settings(origins=OriginSettings(url), rules=rules)


@pytest.fixture
async def edge() -> AsyncIterator[AssembledEdge]:
    settings = EdgeSettings(
        listen=listen_settings(),
        sites=(
            make_site("own.test", ORIGIN, "ghost"),
            make_site("plain.test", ORIGIN),
            make_site("shop.test", ORIGIN, "bucket"),
            make_site("other.test", "192.0.2.3", "ghost"),
            replace(  # It fetches through a host that is not its origin, such as a shield.
                make_site("shielded.test", "192.0.2.3", "ghost"),
                origins=OriginSettings(f"http://{ORIGIN}:1"),
            ),
            make_site("local.test", "[::1]", "ghost"),
        ),
        trusted_proxies=(ip_network(PROXY),),
        purge_tokens=Tokens(for_purges=("secret",)),
        purge_from=tuple(map(ip_network, (ALLOWED, REMOTE_ALLOWED, PROXY))),
    )
    with contextlib.closing(ObjectStore(Slab(8 << 20))) as store:
        async with AssembledEdge(settings, store) as edge:
            yield edge


async def send(
    edge: AssembledEdge, address: str, host: str, *headers: str, method: str = "PURGE"
) -> Reply:
    streams = await asyncio.open_connection("127.0.0.1", edge.port, local_addr=(address, 0))
    with contextlib.closing(Client(*streams)) as client:
        lines = [f"{method} /a HTTP/1.1", f"Host: {host}", *headers, "", ""]
        client.writer.write("\r\n".join(lines).encode())
        return await client.read()


def list_purged(edge: AssembledEdge) -> list[bytes]:
    return [purge.selectors[0].text for purge in edge.features[PurgeFeature].history.recent]


def list_alert_levels(edge: AssembledEdge) -> list[str]:
    return [alert["level"] for alert in edge.features[PurgeFeature].list_alerts(None)]


async def test_token_or_allowed_address_may_purge_everything(edge: AssembledEdge) -> None:
    senders = [
        (OUTSIDER, TOKEN),
        (OUTSIDER, TOKEN, "Via: 1.1 proxy"),
        (ALLOWED,),
        (PROXY, FROM_ALLOWED),
        (PROXY, f"Forwarded: for={REMOTE_ALLOWED}"),
    ]
    for sequence, (address, *headers) in enumerate(senders, 1):
        reply = await send(edge, address, "unknown.test", "NeuroCache-Purge: all", *headers)
        assert (reply.status, json.loads(reply.body).get("sequence")) == (200, sequence), headers


async def test_address_that_is_not_allowed_or_not_reliable_is_denied(edge: AssembledEdge) -> None:
    cases = [
        (OUTSIDER, ["Authorization: Bearer wrong"], f"purge_from={OUTSIDER}"),
        (PROXY, [f"X-Forwarded-For: {OUTSIDER}"], f"purge_from={OUTSIDER}"),
        (ALLOWED, ["Origin: http://evil.test"], "from a web page"),
        (ALLOWED, ["Via: 1.1 proxy"], "not in `--trusted-proxies`"),
        (ALLOWED, [FROM_ALLOWED], "not in `--trusted-proxies`"),
        (PROXY, ["Via: 1.1 proxy"], "exactly one client"),
        (PROXY, [FROM_ALLOWED, f"Forwarded: for={REMOTE_ALLOWED}"], "exactly one client"),
        (PROXY, [FROM_ORIGIN, "Origin: http://evil.test"], "from a web page"),
    ]
    for address, headers, hint in cases:
        reply = await send(edge, address, "own.test", *headers)
        assert (reply.status, hint in reply.body.decode()) == (401, True), (address, headers)
    assert (await send(edge, OUTSIDER, "unknown.test")).status == 401
    assert not list_purged(edge)
    assert set(list_alert_levels(edge)) == {"notice"}


async def test_no_address_is_allowed_by_default(edge: AssembledEdge) -> None:
    await edge.reload(replace(edge.settings, purge_from=()))
    assert (await send(edge, ALLOWED, "own.test")).status == 401


async def test_origin_purges_only_urls_of_its_own_site_with_a_content_recipe(
    edge: AssembledEdge,
) -> None:
    cases = [
        ("own.test", "url", 200),
        ("own.test", "host", 200),
        ("own.test", "all", 401),
        ("own.test", "tag", 401),
        ("own.test", "url", 200),
        ("plain.test", "url", 401),
        ("shop.test", "url", 401),
        ("other.test", "url", 401),
        ("shielded.test", "url", 401),
    ]
    for host, kind, status in cases:
        headers = (FROM_ORIGIN, f"NeuroCache-Purge: {kind}", "Cache-Tag: http://own.test/")
        assert (await send(edge, PROXY, host, *headers)).status == status, (host, kind)
    assert list_purged(edge) == [b"http://own.test/a", b"own.test", b"http://own.test/a"]
    assert list_alert_levels(edge) == ["warning"] * 3 + ["notice"] * 2


async def test_origin_on_loopback_is_denied_in_both_address_families(edge: AssembledEdge) -> None:
    reply = await send(edge, "127.0.0.1", "local.test")
    assert (reply.status, b"on loopback" in reply.body) == (401, True)
    assert b"on loopback" not in (await send(edge, OUTSIDER, "local.test")).body


async def test_authorized_request_ends_the_alert_about_its_sender(edge: AssembledEdge) -> None:
    await send(edge, OUTSIDER, "own.test")
    assert "of site `own.test`" in edge.features[PurgeFeature].list_alerts(None)[0]["text"]
    await send(edge, OUTSIDER, "own.test", TOKEN)
    assert not list_alert_levels(edge)


async def test_options_select_a_dry_run_or_a_soft_purge(edge: AssembledEdge) -> None:
    for header, is_dry_run in (("Dry-Run", True), ("Soft", False)):
        reply = await send(edge, ALLOWED, "own.test", f"NeuroCache-Purge-{header}: 1")
        report = json.loads(reply.body)
        assert (report["dry_run"], report["soft"]) == (is_dry_run, not is_dry_run)
    assert len(list_purged(edge)) == 1


async def test_ban_is_a_purge_only_if_a_site_has_a_tag_header(edge: AssembledEdge) -> None:
    assert (await send(edge, OUTSIDER, "local.test", method="BAN")).status == 502
    site = edge.settings.sites[0]
    assert site.rules is not None
    site = replace(site, rules=replace(site.rules, purge=PurgeConfig(tag_header="X-Tags")))
    await edge.reload(replace(edge.settings, sites=(site,)))
    assert (await send(edge, ALLOWED, "own.test", method="BAN")).status == 400
    assert (await send(edge, ALLOWED, "own.test", "X-Tags: b", method="BAN")).status == 200
    assert list_purged(edge) == [b"b"]


async def test_failed_purge_is_not_acknowledged_and_raises_a_warning(
    edge: AssembledEdge, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors = [PurgeBusy("busy"), PurgeRejected("no quorum"), PurgeUncertain("timeout"), OSError()]

    async def fail(*arguments: object, **options: object) -> None:
        raise errors.pop(0)

    monkeypatch.setattr(edge.purger, "purge", fail)
    statuses = [(await send(edge, ALLOWED, "own.test")).status for _ in range(4)]
    assert statuses == [503, 503, 503, 500]
    assert list_alert_levels(edge) == ["warning", "warning"]

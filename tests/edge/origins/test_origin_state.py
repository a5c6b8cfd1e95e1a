"""What a node knows about its origins survives reloads and restarts: health, breakers and load."""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from neuro.config.sites.origins import BalanceConfig, BreakerConfig, HealthConfig
from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings, SiteSettings
from tests.engine.proxy_driver import SWITCHING
from tests.support.edge import CALM, Edge, poll_until, run_edge, site_rules
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_settings import make_site_settings

if TYPE_CHECKING:
    from pathlib import Path

HOUR_MS = 3_600_000
DEAD = "http://127.0.0.1:1"
RULES = site_rules("site.test")
RARE_CHECKS = HealthConfig(path="/health", interval_ms=HOUR_MS, timeout_ms=20_000)


def members(*urls: str, connect_ms: int = 20_000) -> tuple[OriginMember, ...]:
    timeouts = replace(CALM, connect_ms=connect_ms)
    return tuple(OriginMember(OriginSettings(url, timeouts=timeouts)) for url in urls)


async def reload(edge: Edge, *sites: SiteSettings) -> None:
    await edge.service.reload(replace(edge.service.settings, sites=sites))


def state_of(edge: Edge, host: bytes = b"site.test") -> str:
    """Return the state of the site's first origin."""
    site = edge.service.sites.find(host)
    assert site is not None
    return site.origins.own.states()[0][1]


FAILING = {
    "down": OriginsSettings(members(DEAD), health=RARE_CHECKS, probe_failures=1),
    "open": OriginsSettings(members(DEAD), breaker=BreakerConfig(failures=1, open_ms=HOUR_MS)),
}


@pytest.mark.parametrize("state", FAILING)
async def test_failed_origin_stays_out(state: str, tmp_path: Path) -> None:
    # With these settings, new health checks cannot take the origin out during the test.
    later = replace(FAILING[state], probe_failures=100)
    async with run_edge(DEAD, origins=FAILING[state], rules=RULES, data_dir=tmp_path) as edge:
        await edge.get(b"/")
        await poll_until(lambda: state_of(edge) == state)
        await poll_until((tmp_path / "origin-health").exists)  # A crash would not lose it.
        for origins, rules in (
            (replace(later, members=members(DEAD, "http://127.0.0.1:2")), RULES),
            (replace(later, members=members(DEAD, connect_ms=19_000)), RULES),
            (replace(later, health=replace(RARE_CHECKS, path="/other")), RULES),
            (later, site_rules("renamed.test", "site.test")),
        ):
            await reload(edge, make_site_settings(origins, rules=rules))
            assert state_of(edge) == state
    async with run_edge(DEAD, origins=later, rules=RULES, data_dir=tmp_path) as edge:
        assert state_of(edge) == state
        other = make_site_settings(replace(later, probe_failures=99), hosts=("other.test",))
        await reload(edge, make_site_settings(later, rules=RULES), other)
        assert (state_of(edge), state_of(edge, b"other.test")) == (state, "up")
        await reload(edge, make_site_settings(OriginsSettings(members(DEAD)), rules=RULES))
        assert state_of(edge) == "up"


async def test_saved_state_does_not_keep_a_recovered_origin_out(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    file = tmp_path / "origin-health"
    file.write_text(json.dumps([[[origin.url, "site.test", "/health"], [True, 8, 5, 0, 4e9]]]))
    origin.gives(b"/health", b"")
    breaker = BreakerConfig(failures=5, open_ms=1)
    origins = OriginsSettings(members(origin.url), health=RARE_CHECKS, breaker=breaker)
    async with run_edge(DEAD, origins=origins, rules=RULES, data_dir=tmp_path) as edge:
        await poll_until(lambda: state_of(edge) == "half-open")
        assert (await edge.get(b"/health")).status == 200
        await poll_until(lambda: state_of(edge) == "up")
    assert json.loads(file.read_text()) == []


@pytest.mark.parametrize(
    "text", ["", "7", '[[["%s", "", ""], [0, -1]]]', '[[["%s", "", ""], [0, 1.5]]]']
)
async def test_damaged_file_is_ignored(text: str, tmp_path: Path) -> None:
    (tmp_path / "origin-health").write_text(text.replace("%s", DEAD))
    async with run_edge(DEAD, origins=FAILING["open"], rules=RULES, data_dir=tmp_path) as edge:
        assert state_of(edge) == "up"


@pytest.mark.parametrize(
    ("lines", "head"),
    [
        ((b"Connection: Upgrade", b"Upgrade: websocket"), SWITCHING),
        ((), b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n"),
        ((), b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: 9\r\n"),
    ],
    ids=["websocket", "events", "download"],
)
async def test_least_connections_counts_long_requests_from_before_a_reload(
    origin: ScriptedOrigin, lines: tuple[bytes, ...], head: bytes
) -> None:
    async def hold(request: OriginRequest) -> None:
        await request.send(head + b"\r\n")
        await request.reader.read()

    added = ScriptedOrigin()
    origin.default = added.default = hold
    await added.start()
    both = members(origin.url, added.url, connect_ms=19_000)
    site = make_site_settings(
        OriginsSettings(both, balance=BalanceConfig(method="least-connections"))
    )
    async with run_edge(origin.url) as edge, asyncio.timeout(60):
        with contextlib.ExitStack() as stack:
            for number in range(8):
                if number == 4:
                    await reload(edge, site)
                client = stack.enter_context(contextlib.closing(await edge.connect()))
                client.send(b"GET", b"/%d" % number, lines)
                await client.reader.readuntil(b"\r\n\r\n")
    await added.stop()
    assert (len(origin.requests), len(added.requests)) == (4, 4)

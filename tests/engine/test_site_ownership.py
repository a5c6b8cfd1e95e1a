"""A cached response is served only by the site that fetched it, whatever the configuration becomes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from neuro.config.data_files import SITE_IDS
from neuro.config.load import load_config
from neuro.engine.settings import EdgeSettings
from neuro.engine.storage import ObjectStore
from neuro.native import Slab
from neuro.server.edge_settings import EdgeSettingsBuilder, make_edge_settings
from tests.engine.engine_driver import listen_settings
from tests.support.assembled_edge import AssembledEdge
from tests.support.edge import MIB, Edge, StartEdge, poll_until
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH, read_site

LOGIN = b"Authorization: Basic c3RhZmY6YS1sb25nLXBhc3N3b3Jk"
PASSWORD = 'access.password_file = "password"'
ALLOW = 'access.allow = ["127.0.0.0/8"]'
BLOCKLIST = 'client = [{ networks = [%s], unless.path = ["/contact"] }]'
LOCAL = 'unless.networks = ["127.0.0.0/8"]'
OTHER_ALLOWLISTS = {
    "allow before deny": 'client = [{ action = "allow", networks = ["127.0.0.0/8"] }, '
    '{ networks = ["0.0.0.0/0"] }]',
    "deny of all networks": f'client = [{{ networks = ["0.0.0.0/0"], {LOCAL} }}]',
    "deny of all agents": f'client = [{{ user_agents = ["*"], {LOCAL} }}]',
    "fixed response": f'respond = [{{ path = ["/*"], status = 403, {LOCAL} }}]',
    "login redirect": f'redirect = [{{ path = "/*", to = "https://login.test/", {LOCAL} }}]',
}


def site(hosts: str, origins: str = "a", rules: str = "") -> str:
    """Return a site's TOML. `origins` are the letters of the origin servers."""
    urls = [f"<{letter}>" for letter in origins]
    return f"[[site]]\nhosts = {hosts.split()}\norigins = {urls}\n{rules}\n"


@dataclass
class Node:
    """An edge that keeps its cache file and data directory across restarts."""

    directory: Path
    origins: dict[str, ScriptedOrigin]
    stack: contextlib.AsyncExitStack
    edge: Edge | None = None

    @property
    def fetch_count(self) -> int:
        return sum(len(origin.requests) for origin in self.origins.values())

    def make_settings(self, text: str, *, lacks_revision: bool = False) -> EdgeSettings:
        for letter, origin in self.origins.items():
            text = text.replace(f"<{letter}>", origin.url)
        (self.directory / "neurocache.toml").write_text(text)
        config = load_config({}, {}, directory=self.directory).config
        if lacks_revision:
            settings = EdgeSettingsBuilder("node").make(replace(config, lacks_revision=True))
        else:
            settings = make_edge_settings(config, "node")
        return replace(settings, listen=listen_settings(), prediction=None)

    async def restart(self, text: str, *, lacks_revision: bool = False) -> None:
        await self.stack.aclose()
        settings = self.make_settings(text, lacks_revision=lacks_revision)
        store = ObjectStore(Slab(64 * MIB, path=str(self.directory / "arena")))
        self.stack.callback(store.close)
        service = AssembledEdge(settings, store, data_dir=self.directory)
        await self.stack.enter_async_context(service)
        self.edge = Edge(service, store.slab)

    async def reload(self, text: str) -> None:
        assert self.edge is not None
        await self.edge.service.reload(self.make_settings(text))

    async def get(self, *lines: bytes) -> bytes:
        """Return the body of a page of site.test."""
        assert self.edge is not None
        return (await self.edge.get(b"/page", *lines)).body

    def respond_with(self, handler: Callable[[OriginRequest], Awaitable[None]]) -> None:
        for origin in self.origins.values():
            origin.on(b"/page")(handler)

    def publish(self, body: bytes, *lines: bytes, status: bytes = b"200 OK") -> None:
        self.respond_with(lambda request: request.respond(body, *lines, status=status))


@pytest_asyncio.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    (tmp_path / "password").write_text("staff:a-long-password\n")
    (tmp_path / "password").chmod(0o600)
    origins = {letter: ScriptedOrigin() for letter in "abc"}
    async with contextlib.AsyncExitStack() as servers, contextlib.AsyncExitStack() as stack:
        for origin in origins.values():
            await origin.start()
            servers.push_async_callback(origin.stop)
        yield Node(tmp_path, origins, stack)


OWN, DEFAULT = site("site.test"), site("*", "b")
TAKEOVERS = {
    "removed": (OWN + DEFAULT, DEFAULT),
    "removed, same origin": (OWN + site("*"), site("*")),
    "host removed": (site("x.test site.test") + DEFAULT, site("x.test") + DEFAULT),
    "host moved": (
        site("x.test site.test") + site("y.test"),
        site("x.test") + site("y.test site.test"),
    ),
    "first host moved": (
        site("site.test x.test") + site("y.test"),
        site("x.test") + site("site.test y.test"),
    ),
    "merged": (OWN + site("y.test", "b"), site("site.test y.test", "b")),
    "split": (site("site.test x.test"), site("site.test", "b") + site("x.test")),
    "hosts swapped": (OWN + site("y.test", "b"), site("y.test") + site("site.test", "b")),
    "wildcard removed": (site("*.test") + DEFAULT, DEFAULT),
    "wildcard added": (DEFAULT, site("*.test", "b") + DEFAULT),
    "exact host added": (site("*.test"), site("*.test") + OWN),
    "renamed": (site("site.test", "a", 'name = "one"'), site("site.test", "a", 'name = "two"')),
    "no password": (site("site.test", "a", PASSWORD), OWN),
    "no allowlist": (site("site.test", "a", ALLOW), OWN),
    "password with an exempt path": (
        site("site.test", "a", f'{PASSWORD}\naccess.unless.path = ["/open"]'),
        site("site.test", "a", f'{PASSWORD}\naccess.unless.path = ["/open", "/page"]'),
    ),
    **{
        f"no {name}, origin {origin}": (site("site.test", "a", rules), site("site.test", origin))
        for name, rules in OTHER_ALLOWLISTS.items()
        for origin in "ab"
    },
    "long blocklist with another origin": (
        site("site.test", "a", 'access.deny = ["0.0.0.0/2", "128.0.0.0/1"]'),
        site("site.test", "b"),
    ),
    "merged as the first host": (
        site("site.test", "a", 'origin_host = "one"') + site("y.test", "a", 'origin_host = "two"'),
        site("site.test y.test", "a", 'origin_host = "two"'),
    ),
    "merged with a new origin": (OWN + site("y.test", "b"), site("site.test y.test", "c")),
    "password for less": (
        site("site.test", "a", PASSWORD),
        site("site.test", "a", f'{PASSWORD}\naccess.path = ["/admin/*"]'),
    ),
    "password with another origin": (
        site("site.test", "a", PASSWORD),
        site("site.test", "b", PASSWORD),
    ),
}
EDITS = {
    "nothing": (OWN, OWN),
    "rule": (OWN, site("site.test", "a", 'redirect = [{ path = "/old", to = "/new" }]')),
    "host added": (OWN, site("x.test site.test")),
    "first host removed": (site("x.test site.test") + DEFAULT, OWN + DEFAULT),
    "host replaced": (site("x.test site.test"), site("y.test site.test")),
    "host under own wildcard": (site("*.test"), site("*.test site.test")),
    "other host moved away": (
        site("site.test x.test") + site("y.test"),
        OWN + site("y.test x.test"),
    ),
    "other host moved here": (
        OWN + site("y.test x.test"),
        site("site.test x.test") + site("y.test"),
    ),
    "reordered": (OWN + DEFAULT, DEFAULT + OWN),
    "other site removed": (site("x.test") + OWN, OWN),
    "origin added": (site("site.test", "a", PASSWORD), site("site.test", "ba", PASSWORD)),
    "origin replaced": (OWN + DEFAULT, site("site.test", "c") + DEFAULT),
    "allowlist added": (OWN, site("site.test", "a", ALLOW)),
    "allowlist changed": (
        site("site.test", "a", ALLOW),
        site("site.test", "a", 'access.allow = ["127.0.0.1", "10.0.0.0/8"]'),
    ),
    "blocklist with an exception grown": (
        site("site.test", "a", BLOCKLIST % '"192.0.2.1"'),
        site("site.test", "a", BLOCKLIST % '"192.0.2.1", "192.0.2.2"'),
    ),
    "blocklist with an exception removed": (site("site.test", "a", BLOCKLIST % '"::2"'), OWN),
    "exempt network added": (
        site("site.test", "a", f'{PASSWORD}\naccess.unless.networks = ["::2"]'),
        site("site.test", "a", f'{PASSWORD}\naccess.unless.networks = ["::2", "::3"]'),
    ),
    "client unblocked": (site("site.test", "a", 'access.deny = ["192.0.2.1"]'), OWN),
}


@pytest.mark.parametrize("method", ["reload", "restart"])
@pytest.mark.parametrize("change", [*TAKEOVERS, *EDITS])
async def test_only_the_same_site_keeps_its_cache(node: Node, change: str, method: str) -> None:
    before, after = (TAKEOVERS | EDITS)[change]
    await node.restart(before)
    bodies = [b"old", b"new"]

    async def send_or_confirm(request: OriginRequest) -> None:
        """Confirm any copy, because some edits make the site revalidate those that it keeps."""
        lines = (FRESH, b"Cache-Control: public", b'ETag: "1"')
        if request.get(b"if-none-match"):
            await request.respond(b"", *lines, status=b"304 Not Modified")
        else:
            await request.respond(bodies.pop(0), *lines)

    node.respond_with(send_or_confirm)
    assert [await node.get(LOGIN), await node.get(LOGIN), node.fetch_count] == [b"old", b"old", 1]
    await getattr(node, method)(after)
    expected = b"old" if change in EDITS else b"new"
    assert [await node.get(LOGIN), await node.get(LOGIN)] == [expected, expected]


async def test_site_that_is_added_again_starts_with_an_empty_cache(node: Node) -> None:
    await node.restart(OWN + DEFAULT)
    node.publish(b"old", FRESH)
    assert await node.get() == b"old"
    await node.reload(DEFAULT)
    await node.restart(OWN + DEFAULT)
    node.publish(b"new", FRESH)
    assert await node.get() == b"new"


async def test_waiting_for_the_revision_keeps_the_cache(node: Node) -> None:
    await node.restart(OWN)
    node.publish(b"old", FRESH)
    assert await node.get() == b"old"
    await node.restart(OWN, lacks_revision=True)
    assert await node.get() != b"old"
    await node.reload(OWN)
    assert (await node.get(), node.fetch_count) == (b"old", 1)


@pytest.mark.parametrize("content", [b"", b"[[1]]", b'[[1, "", 2, 3, 4]]', b"null"])
async def test_corrupt_id_file_empties_the_cache(node: Node, content: bytes) -> None:
    await node.restart(OWN)
    node.publish(b"old", FRESH)
    assert await node.get() == b"old"
    (node.directory / SITE_IDS.pattern).write_bytes(content)
    await node.restart(OWN)
    node.publish(b"new", FRESH)
    assert await node.get() == b"new"


@pytest.mark.parametrize(
    ("stored", "requested"),
    [
        (b"Cache-Control: max-age=0, stale-while-revalidate=600", b"Accept: */*"),
        (b"Cache-Control: max-age=0, stale-if-error=600", b"Accept: */*"),
        (b"Cache-Control: no-cache", b"Accept: */*"),
        (FRESH + b"\r\nVary: Accept-Language", b"Accept: */*"),
        (FRESH, b"Range: bytes=0-2"),
        (FRESH, b"Range: bytes=0-2,4-5"),
        (FRESH, b"Sec-Purpose: prefetch"),
    ],
)
async def test_no_kind_of_reuse_crosses_sites(node: Node, stored: bytes, requested: bytes) -> None:
    await node.restart(OWN + DEFAULT)
    node.publish(b"secret", stored, b'ETag: "1"', b"Content-Type: text/html")
    assert await node.get() == b"secret"
    await node.reload(DEFAULT)

    async def fail_or_confirm(request: OriginRequest) -> None:
        is_conditional = request.get(b"if-none-match") is not None
        await request.respond(status=b"304 Not Modified" if is_conditional else b"503 Down")

    node.respond_with(fail_or_confirm)
    assert b"sec" not in await node.get(requested)


async def test_new_variant_does_not_revive_the_others(node: Node) -> None:
    await node.restart(OWN + DEFAULT)
    node.publish(b"secret", FRESH, b"Vary: Accept-Language")
    assert await node.get(b"Accept-Language: de") == b"secret"
    await node.reload(DEFAULT)
    node.publish(b"public", FRESH, b"Vary: Accept-Language")
    for language in (b"en", b"de", b"de"):
        assert await node.get(b"Accept-Language: " + language) == b"public"
    assert node.fetch_count == 3


async def test_slices_do_not_cross_sites(node: Node) -> None:
    async def send_range(request: OriginRequest) -> None:
        first, last = map(int, (request.get(b"range") or b"").partition(b"=")[2].split(b"-"))
        position = b"Content-Range: bytes %d-%d/%d" % (first, last, 8 * MIB)
        body = filler * (last - first + 1)
        await request.respond(body, FRESH, b'ETag: "1"', position, status=b"206 Partial Content")

    await node.restart(OWN + DEFAULT)
    node.respond_with(send_range)
    for filler in (b"a", b"b"):
        for _ in range(2):
            assert await node.get(b"Range: bytes=5-6") == 2 * filler
        await node.reload(DEFAULT)
    assert node.fetch_count == 2


@pytest.mark.parametrize("sent_early", [b"", b"HTTP/1.1 200 OK\r\n"])
async def test_fetch_in_progress_stays_with_its_site(node: Node, sent_early: bytes) -> None:
    rest = FRESH + b"\r\nContent-Length: 6\r\n\r\nsec"
    may_finish = asyncio.Event()

    async def send_slowly(request: OriginRequest) -> None:
        await request.send(sent_early and sent_early + rest)
        await may_finish.wait()
        await request.send(b"ret" if sent_early else b"HTTP/1.1 200 OK\r\n" + rest + b"ret")

    await node.restart(OWN + DEFAULT)
    assert node.edge is not None
    node.respond_with(send_slowly)
    first = await node.edge.connect()
    first.send(b"GET", b"/page")
    await poll_until(lambda: node.fetch_count == 1)
    if sent_early:
        await first.read_head()
    await node.reload(DEFAULT)
    node.publish(b"public", FRESH)
    second = asyncio.create_task(node.get())
    await poll_until(lambda: node.edge is not None and node.edge.count("requests") >= 2)
    may_finish.set()
    await first.reader.readuntil(b"secret")
    first.close()
    assert [await second, await node.get()] == [b"public", b"public"]


@pytest.mark.usefixtures("patient_peers")
@pytest.mark.parametrize(
    ("difference", "is_shared"),
    [
        ({"access": read_site('access.deny = ["192.0.2.1"]').access}, True),
        ({"access": read_site(ALLOW).access}, False),
        ({"hosts": ("x.test", "site.test")}, False),
        ({"name": "other"}, False),
    ],
)
async def test_peer_shares_only_with_the_same_site(
    start_edge: StartEdge, origin: ScriptedOrigin, difference: dict[str, Any], is_shared: bool
) -> None:
    rules = read_site("")
    own_options = {1: {"rules": replace(rules, **difference)}, 2: {"rules": rules}}
    async with run_cluster(start_edge, origin.url, count=2, own_options=own_options) as cluster:
        paths = [b"/%d" % number for number in range(16)]  # Each node owns some of them.
        bodies = []
        for number, body in ((1, b"old"), (2, b"new")):
            for path in paths:
                origin.gives(path, body, FRESH)
            bodies = [(await cluster.members[number].edge.get(path)).body for path in paths]
        assert (b"old" in bodies) == is_shared

"""The engine's notifications `hint` and `opened`."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from neuro.abi import topics
from neuro.config.sites.rules import BypassRule
from neuro.config.sites.schema import KeyConfig
from neuro.engine.access_log_feed import RECORD
from tests.features.freshness.checked_edge import BASE, PAGE, run_checked_edge
from tests.support.edge import run_edge
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from neuro.abi.encoding import Topic
    from neuro.engine.queries import Query
    from tests.support.edge import Edge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

SESSION, CREDENTIALS = b"Cookie: session=1", b"Authorization: Basic YTpi"
PRIVATE = (PAGE[0], b"Cache-Control: private")


def collect[Payload](edge: Edge, topic: Topic[Payload, None]) -> list[Query[Payload]]:
    """Return the list to which a topic's messages are added. None of them gets a reply."""
    messages: list[Query[Payload]] = []
    edge.service.queries.register(topic, messages.append)
    return messages


async def test_writes_and_redirects_of_sessions_are_hints(origin: ScriptedOrigin) -> None:
    for status in (200, 302, 304, 403):
        origin.gives(b"/%d" % status, b"", b"Location: /", status=b"%d X" % status)
    async with run_edge(origin.url) as edge:
        hints, opened = collect(edge, topics.HINT), collect(edge, topics.OPENED)
        for method in (b"POST", b"GET"):
            await edge.request(method, b"/302")
        await edge.get(b"/403", SESSION)
        await edge.request(b"HEAD", b"/302", SESSION)
        await edge.get(b"/200", SESSION)
        await edge.get(b"/304", SESSION)
        await edge.request(b"POST", b"/200", SESSION, body=b"text")
        await edge.request(b"DELETE", b"/302", CREDENTIALS)
        await edge.get(b"/302", SESSION)
        await wait_for(lambda: len(hints) >= 3)
    assert sorted(each.request.method for each in hints) == [b"DELETE", b"GET", b"POST"]
    assert {(each.request.authority, each.payload) for each in hints} == {(b"site.test", None)}
    assert not opened


@pytest.mark.parametrize("status", [b"409 Conflict", b"500 Error", b"504 Timeout", None])
async def test_failed_write_of_a_session_is_a_hint(
    origin: ScriptedOrigin, status: bytes | None
) -> None:
    @origin.on(b"/save")
    async def respond(request: OriginRequest) -> None:
        if status is None:
            request.cut()
        else:
            await request.respond(b"", status=status)

    async with run_edge(origin.url) as edge:
        hints = collect(edge, topics.HINT)
        assert (await edge.request(b"POST", b"/save", SESSION, body=b"text")).status >= 400
        await wait_for(lambda: hints)


async def test_write_of_a_session_is_a_hint_if_its_client_leaves_before_the_response(
    origin: ScriptedOrigin,
) -> None:
    is_released = asyncio.Event()

    @origin.on(b"/slow")
    async def respond(_: OriginRequest) -> None:
        await is_released.wait()

    async with run_edge(origin.url) as edge:
        hints = collect(edge, topics.HINT)

        async def abandon(method: bytes, *lines: bytes) -> None:
            count = origin.counts[b"/slow"]
            client = await edge.connect()
            client.send(method, b"/slow", lines, b"")
            await wait_for(lambda: origin.counts[b"/slow"] > count)
            client.close()

        await abandon(b"PUT")
        await abandon(b"GET", SESSION)
        await abandon(b"POST", SESSION)
        await wait_for(lambda: hints)
        is_released.set()
    assert [each.request.method for each in hints] == [b"POST"]


async def test_ignored_cookie_is_a_session_if_a_bypass_rule_names_it(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/save", b"")
    key, bypass = KeyConfig(ignored_cookies=("*",)), (BypassRule(cookies=("session",)),)
    async with run_checked_edge(origin.url, key=key, bypass=bypass) as edge:
        hints = collect(edge, topics.HINT)
        await edge.request(b"PUT", b"/save", b"Cookie: other=1")
        await edge.request(b"POST", b"/save", SESSION)
        await wait_for(lambda: hints)
    assert [each.request.method for each in hints] == [b"POST"]


async def test_response_with_announced_paths_waits_for_the_reply(origin: ScriptedOrigin) -> None:
    origin.gives(b"/save", b"x" * 1_000_000, b"X-Cache-Invalidate: /*")
    origin.gives(b"/other", b"")
    async with run_checked_edge(origin.url) as edge:
        hints, announcements = collect(edge, topics.HINT), collect(edge, topics.ANNOUNCED_PATHS)
        saving = asyncio.create_task(edge.request(b"POST", b"/save", SESSION))
        (query,) = await wait_for(lambda: announcements)
        await edge.get(b"/other")
        assert query.payload == b"/*" and not saving.done()
        query.reply()
        assert len((await saving).body) == 1_000_000
        await wait_for(lambda: hints)


async def test_session_opens_pages_but_not_subresources(origin: ScriptedOrigin) -> None:
    origin.gives(b"/page", b"", *PRIVATE)
    origin.gives(b"/data", b"", b"Content-Type: application/json")
    origin.gives(b"/moved", b"", b"Location: /page", status=b"301 X")
    origin.gives(b"/error", b"", *PRIVATE, status=b"500 X")
    for path in (b"/gone", b"/gone.png"):
        origin.gives(path, b"", *PRIVATE, status=b"404 X")
    async with run_checked_edge(origin.url) as edge:
        opened = collect(edge, topics.OPENED)
        records = edge.service.access.subscribe()
        await edge.get(b"/page")
        await edge.request(b"POST", b"/page", SESSION)
        await edge.get(b"/gone", SESSION, b"Sec-Fetch-Dest: image")
        for path in (b"/data", b"/error", b"/gone.png", b"/gone", b"/moved"):
            await edge.get(path, SESSION)
        await edge.get(b"/page", CREDENTIALS, b"X-Requested-With: XMLHttpRequest")
        await wait_for(lambda: len(opened) >= 3 and records.count > 0)
        _, _, client_hash, *_ = RECORD.unpack(records.poll(1))
    keys = sorted(each.request.key for each in opened)
    assert keys == [BASE + b"/gone", BASE + b"/moved", BASE + b"/page"]
    assert {each.payload.client_hash for each in opened} == {client_hash}


async def test_flood_of_one_client_is_limited_and_does_not_hide_an_editor(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/a", b"", b"Location: /", status=b"302 X")
    async with run_checked_edge(origin.url) as edge:
        hints, opened = collect(edge, topics.HINT), collect(edge, topics.OPENED)
        started_s = asyncio.get_running_loop().time()
        for _ in range(40):
            await edge.get(b"/a", SESSION)
        elapsed_s = asyncio.get_running_loop().time() - started_s
        editor = await edge.connect(local_addr=("127.0.0.2", 0))
        editor.send(b"GET", b"/a?editor", (SESSION,), b"")
        await editor.read(b"GET")
        editor.close()
        await wait_for(lambda: any(each.request.key.endswith(b"editor") for each in opened))
    assert len(hints) <= 18 + 4 * elapsed_s
    assert len(opened) <= 22 + elapsed_s

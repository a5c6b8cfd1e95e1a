"""Slicing when the origins of one site have different ETags or versions of a large file.

Most servers derive ETags from mtimes, and a deploy with git or Docker sets different ones on each
host.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from neuro.config.sites.origins import BreakerConfig
from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from neuro.proxy.slices import sender, stream
from tests.nodes.edge import CALM, Origin
from tests.proxy.slices.test_slices import MIB, SLICE, Film

WHOLE = (b"/clip",)
BY_RANGE = (b"/clip", b"Range: bytes=0-")


class OtherFilm(Film):
    """The same bytes with a different ETag."""

    @property
    def etag(self) -> bytes:
        return b'"other%d"' % self.version


def take_turns(origin: Any, *films: Film) -> list[Film]:
    """Serve `videos` round-robin at one address. Return a list of the servers that responded."""
    answered: list[Film] = []

    @origin.on(b"/clip")
    async def answer(request: Any) -> None:
        answered.append(films[len(answered) % len(films)])
        await answered[-1].answer(request)

    return answered


@pytest_asyncio.fixture
async def second() -> AsyncIterator[Origin]:
    server = Origin()
    await server.start()
    yield server
    await server.stop()


@pytest_asyncio.fixture
async def edge(origin: Any, start_edge: Callable[..., Any]) -> AsyncIterator[Any]:
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=MIB) as running:
        yield running


@pytest_asyncio.fixture
async def balanced(origin: Any, second: Any, start_edge: Callable[..., Any]) -> AsyncIterator[Any]:
    """Yield a node with two origins."""
    members = [OriginMember(OriginSettings(one.url, timeouts=CALM)) for one in (origin, second)]
    options = {"slice_bytes": SLICE, "object_bytes_max": MIB}
    async with start_edge(
        origin.url, origins=OriginsSettings(tuple(members)), **options
    ) as running:
        yield running


@pytest.mark.parametrize("asked", [WHOLE, BY_RANGE])
async def test_two_origins_with_tags_of_their_own_give_whole_files(
    origin: Any, second: Any, balanced: Any, asked: tuple[bytes, ...]
) -> None:
    films = Film(origin, 40 * SLICE), OtherFilm(second, 40 * SLICE)
    for _ in range(3):
        reply = await balanced.get(*asked)
        assert (reply.is_whole, reply.body) == (True, films[0].body)
    # Slicing still works, because the remaining slices come from the same origin.
    counts = sorted(len(film.asked) for film in films)
    assert counts[0] == 0
    assert counts[1] <= 3


@pytest.mark.parametrize("asked", [WHOLE, BY_RANGE])
async def test_two_servers_behind_one_address_give_whole_files(
    origin: Any, edge: Any, asked: tuple[bytes, ...]
) -> None:
    films = Film(origin, 40 * SLICE), OtherFilm(origin, 40 * SLICE)
    answered = take_turns(origin, *films)
    await edge.get(b"/clip", b"Range: bytes=0-9")  # The rest needs a separate request.
    for _ in range(3):
        reply = await edge.get(*asked)
        assert (reply.is_whole, reply.body) == (True, films[0].body)
    count = len(answered)
    assert (await edge.get(*asked)).body == films[0].body
    assert len(answered) == count + 1, "once it is known, one response has all of it"


async def test_a_file_that_a_backup_has_given_is_the_first_origins_again_once_that_is_well(
    origin: Any, second: Any, start_edge: Callable[..., Any]
) -> None:
    films = Film(origin, 40 * SLICE), OtherFilm(second, 40 * SLICE)
    for film in films:
        film.cache_control = b"max-age=0"  # Every use is revalidated.
    first, backup = OriginSettings(origin.url, timeouts=CALM), OriginSettings(second.url)
    members = (OriginMember(first), OriginMember(backup, tier=1))
    settings = OriginsSettings(members, breaker=BreakerConfig(failures=1_000))
    options = {"slice_bytes": SLICE, "object_bytes_max": MIB}
    async with start_edge(origin.url, origins=settings, **options) as edge:
        await origin.stop()
        assert (await edge.get(*WHOLE)).get(b"etag") == films[1].etag
        await origin.start()
        reply = await edge.get(*WHOLE)
        assert (reply.is_whole, reply.get(b"etag")) == (True, films[0].etag)


async def test_several_clients_of_two_servers_at_once_get_whole_files(
    origin: Any, edge: Any
) -> None:
    films = Film(origin, 40 * SLICE), OtherFilm(origin, 40 * SLICE)
    take_turns(origin, *films)
    asked = (WHOLE, BY_RANGE, (b"/clip", b"Range: bytes=-700"), WHOLE, BY_RANGE)
    replies = await asyncio.gather(*(edge.get(*lines) for lines in asked))
    assert [len(reply.body) for reply in replies] == [
        700 if b"Range: bytes=-700" in lines else 40 * SLICE for lines in asked
    ]
    assert all(films[0].body.endswith(reply.body) for reply in replies)


async def test_an_answer_waits_for_a_client_who_takes_its_time(
    origin: Any, edge: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "LINGER_S", 0.0)
    films = Film(origin, 200 * SLICE), OtherFilm(origin, 200 * SLICE)
    answered = take_turns(origin, *films)
    slow = await edge.connect(limit=4_096)
    slow.send(b"GET", b"/clip")
    reply = await slow.read_head()
    Film(origin, 10, b"/else")
    for _ in range(20):  # Concurrent traffic.
        await edge.get(b"/else")
    await slow.read_body(reply)
    slow.close()
    assert (reply.is_whole, reply.body) == (True, films[0].body)
    assert len(answered) == 1


async def test_one_server_with_the_old_file_and_one_with_the_new_are_never_mixed(
    origin: Any, second: Any, balanced: Any
) -> None:
    old, new = Film(origin, 40 * SLICE), Film(second, 30 * SLICE)
    new.version = 2
    bodies = {film.etag: film.body for film in (old, new)}
    for value in (b"0-9", b"1000000-", b"0-", b"-700", b"70000-700000"):
        reply = await balanced.get(b"/clip", b"Range: bytes=" + value)
        assert reply.is_whole
        first = int((reply.get(b"content-range") or b"")[6:].partition(b"-")[0])
        whole = bodies[reply.get(b"etag")]
        assert reply.body == whole[first : first + len(reply.body)]
        whole = await balanced.get(b"/clip")
        assert (whole.status, whole.body) == (200, bodies[whole.get(b"etag")])


async def test_a_server_without_ranges_beside_one_with_them_costs_no_download(
    origin: Any, edge: Any
) -> None:
    films = Film(origin, 40 * SLICE), Film(origin, 40 * SLICE)
    films[1].answers_ranges = False
    take_turns(origin, *films)
    for value in (b"bytes=0-9", b"bytes=0-", b"bytes=700000-"):
        reply = await edge.get(b"/clip", b"Range: " + value)
        assert reply.is_whole
        assert films[0].body.endswith(reply.body) or reply.body == films[0].body[:10]
        assert (await edge.get(b"/clip")).body == films[0].body


async def test_another_tag_in_each_answer_costs_no_download(origin: Any, edge: Any) -> None:
    class Fickle(Film):
        @property
        def etag(self) -> bytes:
            return b'"%d"' % len(self.asked)

    film = Fickle(origin, 40 * SLICE)
    for value in (b"0-9", b"0-", b"700000-", b"1000000-1000009"):
        reply = await edge.get(b"/clip", b"Range: bytes=" + value)
        assert (reply.status, reply.is_whole) == (206, True)
        assert (await edge.get(b"/clip")).body == film.body


async def test_a_file_that_has_changed_within_its_lifetime_arrives_whole(
    origin: Any, edge: Any
) -> None:
    film = Film(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-300000")
    film.version = 2
    for asked in (WHOLE, BY_RANGE):
        reply = await edge.get(*asked)
        assert (reply.get(b"etag"), reply.body) == (b'"v2"', film.body)


async def test_who_has_begun_with_a_version_that_is_gone_is_cut(
    origin: Any, edge: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sender, "HEAD_WAIT_S", 0.0)
    film = Film(origin, 40 * SLICE)
    old = film.body
    await edge.get(b"/clip", b"Range: bytes=0-9")
    film.gate.clear()
    client = await edge.connect()
    client.send(b"GET", *BY_RANGE[:1], BY_RANGE[1:])
    reply = await client.read_head()
    film.version = 2
    film.gate.set()
    await client.read_body(reply)
    client.close()
    assert not reply.is_whole
    assert old.startswith(reply.body)
    assert (await edge.get(*BY_RANGE)).body == film.body

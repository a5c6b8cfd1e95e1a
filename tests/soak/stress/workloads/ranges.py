"""Range requests in every order, for files on origins that disagree with each other.

The edges run in this process, because the cases need smaller slices and limits than a node's
configuration allows.
"""

from __future__ import annotations

import asyncio
import logging
import random
import zlib
from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import uvloop

from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.settings import EdgeLimits, OriginMember, OriginSettings, OriginsSettings
from tests.soak.stress.runner import Setup, Workload
from tests.soak.stress.state import Run
from tests.soak.stress.workloads.range_files import OBJECT_BYTES_MAX, SLICE_BYTES, Copy, File, pack
from tests.support.edge import CALM, Edge, run_edge
from tests.support.ranges import Unsatisfiable, parse_ranges
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

if TYPE_CHECKING:
    from tests.support.edge import Reply

VISIT_S_MAX: Final = 60.0
TOLD_MAX: Final = 20
"""The number of recent node log lines to show with a failure."""
FILES_MAX: Final = 1_000
"""The number of files that stay available after their case, since the node may still revalidate."""
BROKEN: Final = "it broke off"


@dataclass(frozen=True)
class Layout:
    """A kind of node, and what is behind it."""

    name: str
    server_count: int = 1
    origin_count: int = 1  # fewer than servers: one address stands for all of them, in turn
    compresses: bool = False
    has_space: bool = True
    has_slices: bool = True


LAYOUTS: Final = (
    Layout("one server"),
    Layout("two servers behind one address", server_count=2),
    Layout("two origins", server_count=2, origin_count=2),
    Layout("a node that compresses", compresses=True),
    Layout("a node without space", server_count=2, has_space=False),
    Layout("a node without slices", server_count=2, has_slices=False),
)


class World:
    """A running one."""

    def __init__(self, layout: Layout, edge: Edge, origins: list[ScriptedOrigin]) -> None:
        self.layout = layout
        self.edge = edge
        self._origins = origins

    def place(self, number: int) -> File:
        """Puts the file of this number behind the node."""
        file = File.draw(number, self.layout.server_count)

        def serve(origin: int) -> Any:
            async def respond(request: OriginRequest) -> None:
                turn = file.respond_count % self.layout.server_count
                await file.respond(request, origin if len(self._origins) > 1 else turn)

            return respond

        for index, origin in enumerate(self._origins):
            origin.paths[file.path] = serve(index)
            if len(origin.paths) > FILES_MAX:
                del origin.paths[next(iter(origin.paths))]
        return file


async def build(layout: Layout, setup: Setup) -> World:
    """Start an edge of this kind, and its origins."""
    origins = [await setup.start_origin(None) for _ in range(layout.origin_count)]
    members = [OriginMember(OriginSettings(origin.url, timeouts=CALM)) for origin in origins]
    options: dict[str, Any] = {"origins": OriginsSettings(tuple(members))}
    if layout.compresses:
        options["rules"] = SiteConfig(
            hosts=("*",),
            origins=(OriginEntry(origins[0].url),),
            compression=CompressionConfig(encodings=("gzip",)),
        )
    if not layout.has_space:
        options |= {"arena_bytes": 8 << 20, "limits": EdgeLimits(fills_max=2)}
    edge = await setup.stack.enter_async_context(
        run_edge(
            origins[0].url,
            slice_bytes=SLICE_BYTES if layout.has_slices else 0,
            object_bytes_max=OBJECT_BYTES_MAX,
            **options,
        )
    )
    return World(layout, edge, origins)


# ------------------------------------------------------------------------------- one visit


def draw_request(file: File, chance: random.Random) -> RangeRequest:
    """A request that some client makes."""
    version = chance.choice(file.versions)
    total = file.lengths[version]
    first, last = sorted((chance.randrange(total + 2), chance.randrange(total + 2)))
    few = chance.choice((1, 700, SLICE_BYTES, 3 * SLICE_BYTES))
    ranges = {
        "all by range": b"0-",
        "first bytes": b"0-%d" % (few - 1),
        "last bytes": b"-%d" % few,
        "from a place on": b"%d-" % first,
        "a part": b"%d-%d" % (first, last),
        "several parts": b"0-9,%d-%d,-10" % (first, last),
        "outside": b"%d-" % (2 * max(file.lengths)),
    }
    kind = chance.choice((*ranges, *["all"] * 4, "head", "head of a range", "what it holds"))
    lines = [b"Accept-Encoding: gzip"] if chance.random() < 0.3 else []
    tag = file.etag(Copy(version, 0), is_packed=bool(lines and file.coding))
    if kind in ranges:
        lines.append(b"Range: bytes=" + ranges[kind])
        if chance.random() < 0.2:
            lines.append(b"If-Range: " + chance.choice((tag or b'"0"', b'"old"')))
    elif kind == "head of a range":
        lines.append(b"Range: bytes=0-9")
    elif kind == "what it holds" and tag is not None:
        lines.append(b"If-None-Match: " + tag)
    if kind.startswith("head"):
        return RangeRequest(kind, tuple(lines), b"HEAD")
    reads = chance.randrange(1, 2 * SLICE_BYTES) if chance.random() < 0.1 else None
    return RangeRequest(kind, tuple(lines), reads=reads)


async def visit(world: World, number: int, told: list[str]) -> None:
    """Run all steps for one file, appending a description of each to `told`.

    Raises:
        AssertionError: A response was wrong.
    """
    chance = random.Random(number + 1)
    file = world.place(number)
    servers = range(world.layout.server_count)
    told.append(f"{world.layout.name}: {file}")
    for _ in range(chance.randrange(2, 9)):
        event = chance.random()
        if event < 0.08:
            told.append("purged")
            await world.edge.request(b"POST", file.path)
            file.forget()
        elif event < 0.16:
            for server in (chance.choice(servers),) if chance.random() < 0.5 else servers:
                file.deploy(server)
            told.append(f"deployed: {file.versions}")
        else:
            count = chance.randrange(2, 6) if event < 0.35 else 1
            requests = [draw_request(file, chance) for _ in range(count)]
            told.append(" and at once ".join(map(str, requests)))
            await asyncio.gather(*(fetch_and_check(world, file, send) for send in requests))


async def fetch_and_check(world: World, file: File, send: RangeRequest) -> None:
    """Send one request and check its response."""
    client = await world.edge.connect()
    try:
        client.send(send.method, file.path, send.lines)
        if send.reads is not None:
            await client.reader.read(send.reads)
            return
        reply = await client.read(send.method)
    except (asyncio.IncompleteReadError, ConnectionError) as error:
        raise AssertionError(f"{send}: no response, {error!r}") from None
    finally:
        client.close()
    fault = find_fault(file, send, reply, is_packed_here=world.layout.compresses)
    if fault == BROKEN and not world.layout.has_space:
        # If concurrent reads do not fit in the cache, only one reader gets the rest of the
        # response. A reader that started on a version that no server has any more cannot get it
        # elsewhere.
        is_gone = not any(is_named(file, copy, reply) for copy in file.copies())
        fault = None if is_gone or file.validator == "fickle" else fault
    assert fault is None, f"{send}: {fault}: {reply.status}, {len(reply.body)}, {reply.lines}"


# ------------------------------------------------------------------------------- many visits


class RecentLogs(logging.Handler):
    """Log handler that keeps the most recent records."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=TOLD_MAX)

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(f"node: {record.getMessage()} {getattr(record, 'reason', '')}".rstrip())


@dataclass
class Ranges(Workload):
    """Request files in full and in ranges of every form, from origins that disagree.

    Each of the `cases` is one file behind one server, two servers sharing an address, or two
    origins, which may use different ETags for the same bytes. Clients request it concurrently, and
    some disconnect early. In between, it is purged or redeployed. Each response must contain the
    requested bytes of a single version. The seed is the number of the first case.
    """

    cases: int = 10_000

    def make_loop(self) -> asyncio.AbstractEventLoop:
        return uvloop.new_event_loop()

    async def drive(self, run: Run, setup: Setup) -> None:
        recent, log = RecentLogs(), logging.getLogger("neuro.edge")
        setup.stack.callback(log.removeHandler, recent)
        setup.stack.callback(log.setLevel, log.level)
        log.addHandler(recent)
        log.setLevel(logging.INFO)
        worlds = [await build(layout, setup) for layout in LAYOUTS]
        for number in range(run.number, run.number + self.cases):
            steps: list[str] = []
            try:
                async with asyncio.timeout(VISIT_S_MAX):
                    await visit(worlds[number % len(worlds)], number, steps)
            except (AssertionError, TimeoutError) as error:
                command = f"python -m tests.soak.stress ranges --seed {number} --cases 1"
                run.failures.append("\n".join((repr(error), *steps, *recent.lines, command)))
                return
            run.counts["cases"] += 1


# -- Response checks: the bytes must be the requested ones, from one version of the file. The checks
# are stricter than RFC 9110: no response may be truncated, and a range request for a body of known
# length must get that range.


@dataclass(frozen=True)
class RangeRequest:
    """One request. `kind` is a label for failure messages."""

    kind: str
    lines: tuple[bytes, ...] = ()
    method: bytes = b"GET"
    reads: int | None = None  # leaves after so many bytes of the body

    def get(self, name: bytes) -> bytes | None:
        """Return the value of a request header."""
        found = (line.partition(b": ") for line in self.lines)
        return next((value for key, _, value in found if key.lower() == name), None)


def find_fault(file: File, send: RangeRequest, reply: Reply, *, is_packed_here: bool) -> str | None:
    """Return what is wrong with a response, or None if it is correct.

    Args:
        is_packed_here: The node may compress what the servers send uncompressed.
    """
    if not reply.is_whole:
        return None if has_outgrown(reply) else BROKEN
    if reply.status not in (200, 206, 304, 416):
        return "an error"
    if reply.status == 304:
        is_right = name_of(send.get(b"if-none-match")) == name_of(reply.get(b"etag")) != b""
        return None if is_right else "304 for a client with another version"
    is_packed = reply.get(b"content-encoding") is not None
    if is_packed and send.get(b"accept-encoding") is None:
        return "compressed without Accept-Encoding"
    copies = [copy for copy in file.served if is_named(file, copy, reply)]
    if is_packed and is_packed_here and not file.coding:
        return find_packed_fault(file, copies, send, reply)
    fault: str | None = "an unknown version"
    for copy in copies:
        body = file.content(copy)
        fault = find_body_fault(file, send, reply, pack(body) if is_packed else body)
        if fault is None:
            return None
    return fault


def has_outgrown(reply: Reply) -> bool:
    """Whether this is who joined a body without a length, which then was too large for the slab.

    Source: docs/development/internals/caching.md.
    """
    is_joined = b"fwd-status" not in reply.cache_status
    is_chunked = reply.get(b"transfer-encoding") is not None
    return is_chunked and is_joined and len(reply.body) >= OBJECT_BYTES_MAX


def is_named(file: File, copy: Copy, reply: Reply) -> bool:
    """Whether the response's validators belong to this copy."""
    if reply.status == 416:
        return True
    is_packed = reply.get(b"content-encoding") is not None and bool(file.coding)
    is_same = name_of(reply.get(b"etag")) == name_of(file.etag(copy, is_packed=is_packed))
    return is_same and reply.get(b"last-modified") == file.modified(copy)


def name_of(etag: bytes | None) -> bytes:
    """What a tag says of the version: not that it is weak, nor what a fickle server adds."""
    return (
        (etag or b"").removeprefix(b"W/").partition(b".")[0].removesuffix(b'"').removesuffix(b"+nc")
    )


def find_packed_fault(
    file: File, copies: list[Copy], send: RangeRequest, reply: Reply
) -> str | None:
    """Check a response that the node compressed. Only a full response can be decoded and compared."""
    if send.method == b"HEAD":
        return None
    if reply.status == 206:
        return None if send.get(b"range") else "a part for the whole"
    if reply.status == 200 and zlib.decompress(reply.body, 31) not in map(file.content, copies):
        return "wrong bytes"
    return None


def find_body_fault(file: File, send: RangeRequest, reply: Reply, right: bytes) -> str | None:
    """Check that the response contains the requested part of these bytes."""
    total = len(right)
    if send.method == b"HEAD":
        told = reply.get(b"content-length")
        is_unknown = told is None and reply.get(b"content-encoding") is not None
        is_right = reply.status == 200 and (told == b"%d" % total or is_unknown)
        return None if is_right else "not the head of the whole"
    value = send.get(b"range")
    spans = None if value is None else parse_ranges(value, total)
    if reply.status == 200:
        if reply.body != right:
            return "wrong bytes"
        return None if spans is None or may_be_whole(file, send, reply) else "all for a part"
    if spans is None:
        return "a part for the whole"
    if reply.status == 416:
        return None if isinstance(spans, Unsatisfiable) else "not satisfiable"
    if isinstance(spans, Unsatisfiable):
        return "a part of nothing"
    if len(spans) > 1:
        is_there = all(right[span.offset : span.end] in reply.body for span in spans)
        return None if is_there else "wrong parts"
    if reply.get(b"content-range") != spans[0].content_range(total):
        return "another part"
    return None if reply.body == right[spans[0].offset : spans[0].end] else "wrong bytes"


def may_be_whole(file: File, send: RangeRequest, reply: Reply) -> bool:
    """Whether a range request may get a full response, due to the server or a failed condition."""
    is_plain = reply.get(b"content-encoding") is None
    is_one = b"," not in (send.get(b"range") or b"")
    return not (all(file.supports_ranges) and is_plain and is_one and not send.get(b"if-range"))

"""Multi-range requests get one multipart body that is framed around stored bytes."""

from __future__ import annotations

import re
from email.parser import BytesParser
from typing import Any

import pytest

from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.video import SLICE, Video

BODY = bytes(range(256)) * 400
LINES = (b"Cache-Control: max-age=60", b'ETag: "a"', b"Content-Type: text/x")


def read_parts(reply: Any) -> list[tuple[bytes, bytes]]:
    """Return the Content-Range and content of each part, using an independent parser."""
    media_type = reply.get(b"content-type")
    match = re.fullmatch(rb"multipart/byteranges; boundary=([0-9a-f]{32})", media_type)
    assert match is not None, media_type
    assert reply.get(b"content-range") is None
    assert int(reply.get(b"content-length")) == len(reply.body)
    raw = b"Content-Type: " + media_type + b"\r\n\r\n" + reply.body
    message = BytesParser().parsebytes(raw)
    assert message.is_multipart()
    pieces = reply.body.split(b"--" + match[1])
    assert (pieces[0], pieces[-1]) == (b"", b"--\r\n")
    parts = []
    for piece in pieces[1:-1]:
        head, _, content = piece.partition(b"\r\n\r\n")
        headers = dict(line.split(b": ") for line in head.strip().split(b"\r\n"))
        assert headers[b"Content-Type"] in (b"text/x", b"video/x")
        assert content.endswith(b"\r\n")
        parts.append((headers[b"Content-Range"], content[:-2]))
    assert len(message.get_payload()) == len(parts)
    return parts


def part(body: bytes, first: int, last: int) -> tuple[bytes, bytes]:
    return b"bytes %d-%d/%d" % (first, last, len(body)), body[first : last + 1]


async def test_section_15_3_7_2_several_ranges_are_parts_of_one_body(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/a", BODY, *LINES)
    await edge.get(b"/a")
    reply = await edge.get(b"/a", b"Range: bytes=5-9, 1000-1999, -10")
    assert reply.status == 206
    assert reply.get(b"etag") == b'"a"'
    assert b"hit" in reply.cache_status
    end = len(BODY)
    assert read_parts(reply) == [
        part(BODY, 5, 9),
        part(BODY, 1000, 1999),
        part(BODY, end - 10, end - 1),
    ]
    assert origin.counts[b"/a"] == 1


@pytest.mark.parametrize(
    ("value", "content_range"),
    [
        (b"0-99,50-199", b"bytes 0-199/102400"),
        (b"0-9,10-19", b"bytes 0-19/102400"),
        (b"0-9,60-69", b"bytes 0-69/102400"),
        (b"0-9,999999-", b"bytes 0-9/102400"),
        (b"0-,0-,-5", b"bytes 0-102399/102400"),
    ],
)
async def test_ranges_that_come_to_one_are_served_as_one(
    origin: ScriptedOrigin, edge: Edge, value: bytes, content_range: bytes
) -> None:
    origin.gives(b"/a", BODY, *LINES)
    await edge.get(b"/a")
    reply = await edge.get(b"/a", b"Range: bytes=" + value)
    assert (reply.status, reply.get(b"content-range")) == (206, content_range)
    first, last = map(int, content_range[6:-7].split(b"-"))
    assert reply.body == BODY[first : last + 1]
    assert reply.get(b"content-type") == b"text/x"


@pytest.mark.parametrize(
    "value", [b",".join([b"0-"] * 1000), b"0-1,x-3", b"5-4,0-1", b",".join([b"1-2"] * 65)]
)
async def test_too_many_or_malformed_ranges_get_the_whole_once(
    origin: ScriptedOrigin, edge: Edge, value: bytes
) -> None:
    origin.gives(b"/a", BODY, *LINES)
    await edge.get(b"/a")
    reply = await edge.get(b"/a", b"Range: bytes=" + value)
    assert (reply.status, reply.body) == (200, BODY)


async def test_ranges_that_all_lie_outside_are_not_satisfiable(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    origin.gives(b"/a", BODY, *LINES)
    await edge.get(b"/a")
    reply = await edge.get(b"/a", b"Range: bytes=999999-,888888-999999")
    assert (reply.status, reply.get(b"content-range")) == (416, b"bytes */102400")


async def test_if_range_guards_several_ranges_too(origin: ScriptedOrigin, edge: Edge) -> None:
    origin.gives(b"/a", BODY, *LINES)
    await edge.get(b"/a")
    lines = (b"Range: bytes=0-9,500-509",)
    assert len(read_parts(await edge.get(b"/a", *lines, b'If-Range: "a"'))) == 2
    whole = await edge.get(b"/a", *lines, b'If-Range: "b"')
    assert (whole.status, whole.body) == (200, BODY)
    assert (await edge.get(b"/a", *lines, b'If-None-Match: "a"')).status == 304


async def test_parts_of_a_cold_body_come_from_its_fill(origin: ScriptedOrigin, edge: Edge) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(BODY, *LINES)

    reply = await edge.get(b"/a", b"Range: bytes=0-9,90000-90009")
    assert read_parts(reply) == [part(BODY, 0, 9), part(BODY, 90_000, 90_009)]


async def test_parts_of_a_video_come_from_slices(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    video = Video(origin, 40 * SLICE)
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=1 << 20) as edge:
        for _ in range(2):
            reply = await edge.get(b"/clip", b"Range: bytes=65530-65540,1000000-1000099,-5")
            end = video.length
            assert read_parts(reply) == [
                part(video.body, 65_530, 65_540),
                part(video.body, 1_000_000, 1_000_099),
                part(video.body, end - 5, end - 1),
            ]
        assert video.sent_bytes <= 5 * SLICE

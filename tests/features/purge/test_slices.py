"""Purges and restarts of sliced objects on a real node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from tests.support.node_process import ServedNode, served, wait_until
from tests.support.purge_client import TOKEN, curl, purge
from tests.support.ranges import Span, parse_range
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

SIZE = 1 << 30
SLICE = 65_536


class Video:
    """An origin path that serves ranges whose bytes all encode the version."""

    def __init__(self, origin: RecordingOrigin) -> None:
        self.version = b"a"
        self.request_count = 0
        origin.responses[b"/v/clip"] = self.respond

    def respond(self, request: RecordedRequest) -> None:
        self.request_count += 1
        if request.get(b"If-None-Match") == b'"same"':
            request.send(b'HTTP/1.1 304 Not Modified\r\nETag: "same"\r\n\r\n')
            return
        span = parse_range(request.get(b"Range") or b"bytes=0-", SIZE)
        assert isinstance(span, Span)
        lines = [b"HTTP/1.1 206 Partial Content", b"Cache-Control: max-age=600"]
        lines += [b'ETag: "same"', b"Surrogate-Key: clips", b"Accept-Ranges: bytes"]
        lines += [b"Content-Range: " + span.content_range(SIZE)]
        lines += [b"Content-Length: %d" % span.length, b"", b""]
        request.send(b"\r\n".join(lines) + self.version * span.length)


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with RecordingOrigin() as running:
        yield running


@pytest.fixture
def words(origin: RecordingOrigin, tmp_path: Path) -> list[str]:
    token = tmp_path / "purge.token"
    token.write_text(TOKEN + "\n")
    config = tmp_path / "neurocache.toml"
    config.write_text(
        f'[[site]]\nhosts = ["*"]\norigins = ["{origin.url}"]\ncache.slice_bytes = "64KiB"\n'
    )
    return ["--config", str(config), "--no-cluster", "--set", f"admin.purge_token_file={token}"]


def read(node: ServedNode, offset: int, *more: str) -> bytes:
    where = f"{offset}-{offset + 9}"
    status, _, body = curl(f"http://{node.edge}/v/clip", "-r", where, *more)
    assert status == 206
    return body.encode()


@pytest.mark.slow
def test_a_purge_of_any_kind_takes_the_slices_with_their_manifest(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    video = Video(origin)
    offsets = (0, 10 * SLICE, SIZE - 10)
    with served(tmp_path, *words) as node:
        documents: tuple[dict[str, Any], ...] = (
            {"urls": [f"http://{node.edge}/v/clip"]},
            {"prefixes": [f"http://{node.edge}/v/"]},
            {"hosts": [str(node.edge)]},
            {"tags": ["clips"]},
            {"all": True},
        )
        for version, document in enumerate(documents):
            video.version, video.request_count = b"%d" % version, 0
            assert {read(node, place) for place in offsets} == {video.version * 10}
            video.version = b"x"
            assert {read(node, place) for place in offsets} == {b"%d" % version * 10}
            assert video.request_count == len(offsets)
            status, report = purge(node, **document)
            assert (status, report["objects"]) == (200, 1 + len(offsets)), (document, report)
            assert {read(node, place) for place in offsets} == {b"x" * 10}
            assert purge(node, all=True)[0] == 200


@pytest.mark.slow
def test_a_soft_purge_lets_the_manifest_be_validated_and_keeps_the_slices(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    video = Video(origin)
    with served(tmp_path, *words) as node:
        assert read(node, 0) == read(node, 10 * SLICE) == b"a" * 10
        assert purge(node, urls=[f"http://{node.edge}/v/clip"], soft=True)[0] == 200
        assert (read(node, 0), video.request_count) == (b"a" * 10, 3)
        assert origin.requests[-1].get(b"if-none-match") == b'"same"'
        assert (read(node, 10 * SLICE), video.request_count) == (b"a" * 10, 3)


@pytest.mark.slow
def test_slices_are_there_after_a_restart(
    origin: RecordingOrigin, words: list[str], tmp_path: Path
) -> None:
    video = Video(origin)
    host = ("-H", "Host: site.test")  # The edge's port changes on each start, and so would the key.
    with served(tmp_path, *words) as node:
        assert read(node, 5 * SLICE, *host) == b"a" * 10
        wait_until(
            lambda: node.get_json("/api/v1/status")[1]["cache"]["objects"] == 2,
            "the manifest and the rest of the slice are stored",
        )
    with served(tmp_path, *words) as node:
        wait_until(lambda: node.find("cache restored"), "the scan ends")
        assert read(node, 5 * SLICE, *host) == b"a" * 10
    assert video.request_count == 1

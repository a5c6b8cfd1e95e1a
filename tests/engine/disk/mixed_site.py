"""A site with sliced, chunked and compressed files, and a node whose cache is 8 times its memory."""

from __future__ import annotations

import contextlib
import gzip
import random
import re
from pathlib import Path

from tests.engine.disk.small_memory_slab import noise
from tests.support.node_process import ServedNode, request, served
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response

FRESH = b"Cache-Control: max-age=600"


def body_at(target: str) -> bytes:
    """Return the body for a target of the form `/KIND/LENGTH/NAME`."""
    return noise(target, int(target.split("/")[2]))


def respond(requested: RecordedRequest) -> None:
    kind, body = requested.target.split(b"/")[1], body_at(requested.target.decode())
    wanted = re.fullmatch(rb"bytes=(\d+)-(\d*)", requested.get(b"range") or b"")
    if kind == b"chunked":
        requested.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nTransfer-Encoding: chunked\r\n\r\n")
        for at in range(0, len(body), 50_000):
            requested.send(b"%x\r\n%b\r\n" % (len(piece := body[at : at + 50_000]), piece))
        requested.send(b"0\r\n\r\n")
    elif kind == b"varied":
        packed = gzip.compress(body, 0)
        requested.send(
            build_response(packed, FRESH, b"Vary: Accept-Encoding", b"Content-Encoding: gzip")
        )
    elif wanted:
        first, last = int(wanted[1]), min(int(wanted[2] or len(body)), len(body) - 1)
        told = b"Content-Range: bytes %d-%d/%d" % (first, last, len(body))
        requested.send(
            build_response(body[first : last + 1], FRESH, b'ETag: "1"', told, status=b"206 Part")
        )
    else:
        requested.send(build_response(body, FRESH, b'ETag: "1"'))


def serve(folder: Path, origin: RecordingOrigin) -> contextlib.AbstractContextManager[ServedNode]:
    return served(folder, "--origin", origin.url, "--cache-size", "128MiB", "--no-cluster")


def check(node: ServedNode, target: str) -> None:
    """Fetch and verify every byte. Videos are requested the way players do."""
    headers = {"Host": "site.test", "Accept-Encoding": "gzip"}
    if target.startswith("/clip"):
        headers["Range"] = "bytes=0-"
    status, told, body = request(node.edge, "GET", target, headers=headers)
    assert status in (200, 206)
    assert (gzip.decompress(body) if "content-encoding" in told else body) == body_at(target)


def make_targets() -> list[str]:
    rng = random.Random(2)
    return ["/clip/9000000/a", "/clip/7000000/b"] + [
        f"/{kind}/{int(10 ** rng.uniform(3, 6.5))}/{number}"
        for kind in ("plain", "chunked", "varied")
        for number in range(40)
    ]

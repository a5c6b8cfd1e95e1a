"""Stress test of a real process with all attacks at once.

It combines randomly split pipelines, disconnects at any byte, aborted uploads, a faulty origin and
an undersized slab. Every body identifies itself and is verified completely. The suite runs it for a
few seconds. For longer, run:

    NEUROCACHE_LOAD_S=120 python -m pytest -s tests/engine/proxy/test_mixed_load_attacks.py

A failure prints the seed, which reproduces the requests but not their interleaving.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import random
import socket
import struct
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.support.node_process import ServedNode, served, wait_until
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.seeds import choose_seed

LOAD_S = 4.0
CLIENT_COUNT = 32
KEY_COUNT = 300
OBJECT_COUNT = 40
IDLE_BUFFER_BYTES_MAX = 1 << 20
HOST = b"Host: localhost\r\n"


def make_body(name: bytes, version: int) -> bytes:
    """Return a unique body that starts with its name, version and length."""
    rng = random.Random(b"%b %d" % (name, version))
    length = int(2 ** rng.uniform(0, 18))
    digest = hashlib.sha256(b"%b %d" % (name, version)).digest()
    tail = (digest * (length // 32 + 1))[:length]
    return b"%b %d %d\n" % (name, version, length) + tail


def check_body(name: bytes, body: bytes) -> None:
    """Assert that the body is one complete version of this name."""
    said, version, _ = body.partition(b"\n")[0].split(b" ")
    assert said == name, f"a body of {said!r} for {name!r}"
    assert body == make_body(name, int(version)), f"{name!r} is damaged"


class RandomResponses:
    """Origin script that responds according to the path and injects random faults."""

    def __init__(self, seed: int, is_honest: bool) -> None:
        self.rng = random.Random(seed)
        self.is_honest = is_honest

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            while await self._respond(reader, writer):
                pass
        writer.transport.abort()

    async def _respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        head = await reader.readuntil(b"\r\n\r\n")
        method, target, _ = head.split(b"\r\n", 1)[0].split(b" ")
        upload = await self._read_upload(head.lower(), reader)
        if method == b"POST":
            body = hashlib.sha256(upload).hexdigest().encode()
            lines = b"Cache-Control: no-store\r\n"
        else:
            body = make_body(target, self.rng.randrange(3))
            age = 0 if target.startswith(b"/mine") else self.rng.choice((1, 60, 600))
            lines = (
                b"Cache-Control: max-age=%d\r\n" % age if age else b"Cache-Control: no-store\r\n"
            )
        fault = 1.0 if self.is_honest else self.rng.random()
        if fault < 0.01:
            return False
        if fault < 0.015:
            writer.write(
                b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n"
            )
            return False
        start = b"HTTP/1.1 200 OK\r\n" + lines
        if method == b"HEAD":
            writer.write(start + b"Content-Length: %d\r\n\r\n" % len(body))
            return True
        if self.rng.random() < 0.5:
            writer.write(start + b"Content-Length: %d\r\n\r\n" % len(body))
            pieces = [body]
        else:
            writer.write(start + b"Transfer-Encoding: chunked\r\n\r\n")
            parts = [body[at : at + 50_000] for at in range(0, len(body), 50_000)]
            pieces = [b"%x\r\n%b\r\n" % (len(part), part) for part in parts] + [b"0\r\n\r\n"]
        if fault < 0.03:  # in the middle of the body
            writer.write(pieces[0][: len(pieces[0]) // 2])
            await writer.drain()
            if fault < 0.02:
                await asyncio.sleep(0.6)
            return False
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
        return True

    async def _read_upload(self, head: bytes, reader: asyncio.StreamReader) -> bytes:
        if b"content-length: " in head:
            return await reader.readexactly(
                int(head.split(b"content-length: ")[1].split(b"\r\n")[0])
            )
        body = b""
        if b"transfer-encoding: " in head:
            while size := int(await reader.readuntil(b"\r\n"), 16):
                body += await reader.readexactly(size)
                await reader.readexactly(2)
            await reader.readexactly(2)
        return body


class CheckedRequest:
    """One request and the check of its response."""

    def __init__(self, rng: random.Random) -> None:
        self.method = b"GET"
        self.extra = b""
        self.body = b""
        kind = rng.random()
        if kind < 0.55:
            # A few keys are very popular, and most are rarely requested.
            self.name = b"/k%d" % int(KEY_COUNT * rng.random() ** 3)
            self.method = b"HEAD" if rng.random() < 0.1 else b"GET"
        elif kind < 0.62:
            self.name = b"/mine%d" % rng.randrange(20)
        elif kind < 0.72:
            self.name, self.method = b"/up%d" % rng.randrange(20), b"POST"
            self.body = rng.randbytes(int(2 ** rng.uniform(0, 17)))
        else:
            self.name = b"/cache/o%d" % rng.randrange(OBJECT_COUNT)
            self.method = rng.choice((b"GET", b"GET", b"GET", b"PUT", b"PUT", b"DELETE"))
            if self.method == b"PUT":
                self.body = make_body(self.name, rng.randrange(3))
        if self.method == b"GET" and rng.random() < 0.1:
            self.extra = b'If-None-Match: "never"\r\n'
        self.is_chunked = rng.random() < 0.4

    def to_bytes(self) -> bytes:
        head = self.method + b" " + self.name + b" HTTP/1.1\r\n" + HOST + self.extra
        if not self.body:
            return head + b"\r\n"
        if self.is_chunked:
            middle = len(self.body) // 2
            parts = [part for part in (self.body[:middle], self.body[middle:]) if part]
            chunks = b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts)
            return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"
        return head + b"Content-Length: %d\r\n\r\n" % len(self.body) + self.body

    def check(self, status: int, body: bytes) -> None:
        what = (self.method, self.name, status, body[:200])
        if self.method == b"PUT":
            assert status in (201, 204, 507), what
        elif self.method == b"DELETE":
            assert status in (204, 404), what
        elif status == 200 and self.method == b"POST":
            assert body == hashlib.sha256(self.body).hexdigest().encode(), what
        elif status == 200 and self.method == b"GET":
            check_body(self.name, body)
        else:
            allowed = (200, 404) if self.name.startswith(b"/cache/") else (200, 502, 503, 504)
            assert status in allowed, what


async def read_response(reader: asyncio.StreamReader, is_head: bool) -> tuple[int, bytes]:
    """Read status and body. Raises IncompleteReadError if the connection closes early."""
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    status = int(head[9:12])
    if status < 200:
        return await read_response(reader, is_head)
    if is_head or status in (204, 304):
        return status, b""
    if b"content-length: " in head:
        length = int(head.split(b"content-length: ")[1].split(b"\r\n")[0])
        return status, await reader.readexactly(length)
    assert b"transfer-encoding: chunked" in head, head
    body = b""
    while size := int(await reader.readuntil(b"\r\n"), 16):
        body += await reader.readexactly(size)
        assert await reader.readexactly(2) == b"\r\n"
    assert await reader.readexactly(2) == b"\r\n"
    return status, body


class Load:
    """The load-generating clients and their results."""

    def __init__(self, port: int, seed: int) -> None:
        self.port = port
        self.seed = seed
        self.is_over = False
        self.counts: Counter[str] = Counter()
        self.cuts: list[str] = []

    async def run_client(self, number: int) -> None:
        rng = random.Random(self.seed * 1000 + number)
        while not self.is_over:
            reader, writer = await asyncio.open_connection("127.0.0.1", self.port, limit=1 << 20)
            try:
                async with asyncio.timeout(60):
                    await self._converse(rng, reader, writer)
            finally:
                writer.transport.abort()

    async def _converse(
        self, rng: random.Random, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        requests = [CheckedRequest(rng) for _ in range(rng.choice((1, 2, 5, 12)))]
        data = b"".join(send_request.to_bytes() for send_request in requests)
        is_leaving = rng.random() < 0.25
        if is_leaving:
            data = data[: rng.randrange(len(data))]
        sending = asyncio.create_task(self._send(rng, writer, data))
        response_count = 0
        try:
            for send_request in requests:
                if is_leaving and rng.random() < 0.3:
                    break
                reading = read_response(reader, send_request.method == b"HEAD")
                status, body = await (asyncio.wait_for(reading, 0.05) if is_leaving else reading)
                send_request.check(status, body)
                response_count += 1
                self.counts[str(status)] += 1
        except TimeoutError:
            assert is_leaving, f"no answer to request {response_count} of {len(requests)}"
        except (asyncio.IncompleteReadError, ConnectionError) as error:
            # The origin aborted a body that was already being forwarded.
            if not is_leaving:
                self.counts["cut"] += 1
                send_request = requests[response_count]
                what = f"{send_request.method!r} {send_request.name!r}, {response_count} of {len(requests)}: {error!r}"
                self.cuts.append(what[:300])
        finally:
            sending.cancel()
            if is_leaving:
                self.counts["left"] += 1
                known = writer.get_extra_info("socket")
                option = struct.pack("ii", rng.randrange(2), 0)  # A reset or a normal close.
                with contextlib.suppress(OSError):  # closed by the node already
                    known.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, option)

    async def _send(self, rng: random.Random, writer: asyncio.StreamWriter, data: bytes) -> None:
        pieces = rng.choice((1, 1, 3, 10))
        cuts = sorted(rng.randrange(len(data) + 1) for _ in range(pieces - 1))
        with contextlib.suppress(ConnectionError):
            for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
                writer.write(data[start:end])
                await writer.drain()
                await asyncio.sleep(0)


async def end(load: Load, node: ServedNode, load_s: float) -> None:
    """Stop the load after `load_s`, or later if a slow host has not filled the slab yet."""
    await asyncio.sleep(load_s)
    latest_s = time.monotonic() + 60
    while time.monotonic() < latest_s:
        _, document = await asyncio.to_thread(node.get_json, "/api/v1/status")
        is_enough = load.counts["200"] > 100 * load_s / 4 and load.counts["left"] > 5
        if is_enough and document["cache"]["evictions"] > 0:
            break
        await asyncio.sleep(0.2)
    load.is_over = True


@pytest.mark.slow
@pytest.mark.parametrize(
    ("memory", "threads", "is_honest"), [("8MiB", "2", False), ("16MiB", "1", True)]
)
async def test_mixed_load_serves_every_body_right_and_frees_its_buffers(
    tmp_path: Path, memory: str, threads: str, is_honest: bool
) -> None:
    """All attacks combined."""
    seed = int(os.environ.get("NEUROCACHE_TEST_SEED", choose_seed(1)))
    load_s = float(os.environ.get("NEUROCACHE_LOAD_S", LOAD_S))
    print(
        f"repeat: NEUROCACHE_TEST_SEED={seed} NEUROCACHE_LOAD_S={load_s} python -m pytest {__file__}"
    )
    origin = ScriptedOrigin()
    origin.scripts.append(RandomResponses(seed, is_honest))
    await origin.start()
    args = ["--origin", f"http://127.0.0.1:{origin.port}", "--memory", memory]
    args += ["--threads", threads, "--local-writes"]
    # A well-behaved client may stall on a busy host and must never be disconnected.
    if not is_honest:
        args += [
            "--set",
            "origin.between_bytes_timeout=400ms",
            "--set",
            "origin.first_byte_timeout=2s",
        ]
    with served(tmp_path, *args) as node:
        load = Load(node.edge.port, seed)
        clients = [asyncio.create_task(load.run_client(number)) for number in range(CLIENT_COUNT)]
        ending = asyncio.create_task(end(load, node, load_s))
        _, running = await asyncio.wait(clients, return_when=asyncio.FIRST_EXCEPTION)
        ending.cancel()
        for task in running:
            task.cancel()
        await asyncio.gather(*clients)
        print(dict(load.counts))
        await asyncio.to_thread(check_rest, node)
        wait_until(
            lambda: node.read_metric("buffer_bytes") < IDLE_BUFFER_BYTES_MAX, "buffers are freed"
        )
    await origin.wait_until_idle()
    await origin.stop()
    assert load.counts["200"] > 100 * load_s / 4
    assert load.counts["left"] > 5
    if is_honest:
        assert load.cuts == []
        assert load.counts["502"] == 0
    else:
        assert load.counts["cut"] < load.counts["200"] / 10


def check_rest(node: ServedNode) -> None:
    """Assert that the load left no connections, requests or logged errors."""

    def find_rest() -> dict[str, int]:
        _, document = node.get_json("/api/v1/status")
        edge = document["edge"]
        return {
            name: edge[name] for name in ("connections_open", "requests_in_flight") if edge[name]
        }

    try:
        wait_until(lambda: not find_rest(), "connections and requests are over")
    except AssertionError:
        raise AssertionError(f"left over: {find_rest()}") from None
    assert node.process.poll() is None, "the node has died"
    assert [line for line in node.log() if line.get("level") in ("error", "critical")] == []
    _, document = node.get_json("/api/v1/status")
    assert document["cache"]["evictions"] > 0

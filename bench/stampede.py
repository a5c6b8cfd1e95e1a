"""Cache stampede test: thousands of concurrent clients request one uncached URL.

Responses are verified byte for byte, and the result is the number of origin requests, not speed.
Run `.venv/bin/python -m bench.stampede`.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import resource
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from dataclasses import asdict, dataclass
from pathlib import Path

HEAD = b"GET /%s HTTP/1.1\r\nHost: stampede.test\r\nConnection: close\r\n\r\n"
CONNECTING_MAX = 500  # Concurrent connects, limited to avoid SYN queue overflow.
DEADLINE_S = 300.0


@dataclass
class Result:
    """The results of one stampede, with times in seconds and memory in bytes."""

    clients: int
    whole: int
    origin_requests: int
    elapsed_s: float
    node_memory_bytes: int


class CountingOrigin:
    """An origin that counts requests and responds to each with the same body after a delay."""

    def __init__(self, body: bytes, control: bytes, pause_s: float) -> None:
        self.count = 0
        self._response = (
            b"HTTP/1.1 200 OK\r\nCache-Control: %s\r\nContent-Length: %d\r\n\r\n"
            % (control, len(body))
        ) + body
        self._pause_s = pause_s

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve the requests of one connection."""
        try:
            while True:
                await reader.readuntil(b"\r\n\r\n")
                self.count += 1
                await asyncio.sleep(self._pause_s)
                writer.write(self._response)
                await writer.drain()
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()


async def run_stampede(clients: int, body_bytes: int, control: bytes, pause_s: float) -> Result:
    """Start a node and an origin, and have `clients` clients request one URL at once."""
    body = bytes(range(251)) * (body_bytes // 251 + 1)
    body = body[:body_bytes]
    origin = CountingOrigin(body, control, pause_s)
    server = await asyncio.start_server(origin.serve, "127.0.0.1", 0, backlog=4_096)
    port = server.sockets[0].getsockname()[1]
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log = folder / "log"
        words = ["serve", "--origin", f"http://127.0.0.1:{port}", "--edge", "127.0.0.1:0"]
        words += ["--admin", "127.0.0.1:0", "--no-cluster", "--data", str(folder / "data")]
        words += ["--edge-requests-in-flight-max", "16384", "--log-format", "json"]
        words += ["--cache-size", "256MiB"]
        with log.open("wb") as stream:
            node = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "neuro.cli.main", *words),
                stdout=asyncio.subprocess.DEVNULL,  # The banner would interleave with log lines.
                stderr=stream,
            )
        try:
            edge_port = await _wait_for_port(log)
            started_s = time.monotonic()
            whole = await _run_clients(edge_port, clients, hashlib.sha256(body).digest())
            elapsed_s = time.monotonic() - started_s
            memory = _resident_bytes(node.pid)
        finally:
            node.terminate()
            await node.wait()
            server.close()
    return Result(clients, whole, origin.count, round(elapsed_s, 2), memory)


async def _wait_for_port(log: Path) -> int:
    async with asyncio.timeout(60):
        while True:
            text = await asyncio.to_thread(log.read_text)
            for line in text.splitlines():
                if line.startswith("{") and json.loads(line)["event"] == "ready":
                    return int(json.loads(line)["edge"].rpartition(":")[2])
            await asyncio.sleep(0.05)


async def _run_clients(port: int, count: int, digest: bytes) -> int:
    """Connect all clients, send all requests, and return how many received the complete body."""
    gate = asyncio.Semaphore(CONNECTING_MAX)

    async def connect() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async with gate:
            return await asyncio.open_connection("127.0.0.1", port)

    async def read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        head = await reader.readuntil(b"\r\n\r\n")
        content = hashlib.sha256()
        while data := await reader.read(1 << 18):
            content.update(data)
        writer.close()
        return head.startswith(b"HTTP/1.1 200 ") and content.digest() == digest

    async with asyncio.timeout(DEADLINE_S):
        pairs = await asyncio.gather(*(connect() for _ in range(count)))
        for _, writer in pairs:
            writer.write(HEAD % b"cold")
        found = await asyncio.gather(*(read(*pair) for pair in pairs), return_exceptions=True)
    return sum(item is True for item in found)


def _resident_bytes(pid: int) -> int:
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * resource.getpagesize()


def main() -> None:
    """Run both stampedes, and exit with status 1 if a guarantee is violated."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--bytes", type=int, default=1 << 20)
    options = parser.parse_args()
    needed = options.clients + 1_000
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, needed), max(hard, needed)))
    cached = asyncio.run(run_stampede(options.clients, options.bytes, b"max-age=600", 1.0))
    print(json.dumps({"cacheable": asdict(cached)}))
    crowd = min(options.clients, 1_000)
    private = asyncio.run(run_stampede(crowd, 1_024, b"no-store", 0.1))
    print(json.dumps({"uncacheable": asdict(private)}))
    is_good = cached.whole == cached.clients and cached.origin_requests == 1
    # If served sequentially, each client would add the origin's 0.1 s delay.
    sys.exit(not (is_good and private.whole == crowd and private.elapsed_s < crowd * 0.1 / 4))


if __name__ == "__main__":
    main()

"""Measures how long anonymous clients can keep a node's event loop busy.

Each flood uses one of the paths by which a client causes work in Python. The result is the most CPU
time that the loop's thread uses while one `/healthz` waits. That spans several iterations of the
loop, so it is an upper bound, and other load on the host does not raise it much.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import http.client
import itertools
import re
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import uvloop

from tests.support.node_process import ServedNode, served
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Sequence

BUSY_S_MAX: Final = 0.1
_BROWSER: Final = (
    "User-Agent: Mozilla/5.0 AppleWebKit/537.36 Chrome/140.0.0.0\r\nAccept: text/html\r\n"
)
_LINKS: Final = "".join(f'<a href="../t/Topic_({n})">{"text " * 40}</a>' for n in range(1_000))
_BODIES: Final = {
    "page": ("text/html", f"<link rel=stylesheet href=/a.css>{_LINKS}"),
    "hostile": ("text/html", "".join(f"<p><b id={n}></p>" for n in range(13_000))),
    "playlist": (
        "audio/mpegurl",
        "#EXTM3U\n" + "".join(f"#EXTINF:2,\n{n}.ts\n" for n in range(999)),
    ),
}
# These are just within the limits of the request parser.
_HEADERS: Final = "".join(f"X-{n}: {'a' * 150},{'a' * 150}\r\n" for n in range(90))
_COOKIES: Final = "Cookie: " + "; ".join(f"c{n}={'1' * 100}" for n in range(250)) + "\r\n"
_STATUS: Final = re.compile(rb"HTTP/1\.1 (\d{3}) ")
_LONG: Final = "a1b2c3d4e/" * 500


class Flood(NamedTuple):
    """Requests that each of many clients pipelines on its own connection."""

    name: str
    make_request: Callable[[int, int], str]
    """Returns a request, given its number and that of its client."""
    request_count: int = 50
    client_count: int = 64
    is_for_admin: bool = False


def _request(target: str, headers: str = _BROWSER, method: str = "GET") -> str:
    return f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"


def _view(path: str) -> str:
    rules = "/.well-known/neurocache/next/" + path.replace("/", "%2F")
    return _request(path, _BROWSER + 'If-None-Match: "1"\r\n') + _request(rules)


_CHUNKED: Final = _request("/", "Transfer-Encoding: chunked\r\n", "POST") + "1\r\na\r\n" * 50_000
FLOODS: Final = (
    Flood("long pages", lambda n, client: _view(f"/page/{(n + client) % 200}/")),
    Flood("one client's long pages", lambda n, _: _view(f"/page/{n % 500}/"), 2_000, 1),
    Flood("linked pages", lambda n, client: _view(f"/page/t/Topic_({(7 * n + client) % 300})")),
    Flood("manifests", lambda n, client: _request(f"/playlist/{n}/{client}.m3u8")),
    Flood("long URLs", lambda n, client: _view(f"/short/{_LONG}{(n * client) % 997}")),
    Flood("objects that expire together", lambda n, c: _request(f"/short/{n}/{c // 2}.js"), 400),
    Flood("many headers", lambda n, c: _request(f"/none/{n}", _BROWSER + _HEADERS + f"C: {c}\r\n")),
    Flood("many cookies", lambda n, client: _request(f"/none/{n}/{client}", _BROWSER + _COOKIES)),
    Flood(
        "slow origin",
        lambda n, client: _request(f"/slow/{n}/{client}", _BROWSER + _COOKIES),
        3,
        900,
    ),
    Flood("writes", lambda n, client: _request(f"/short/{_LONG}{n}/{client}", "", "POST")),
    Flood("denied purges", lambda n, _: _request(f"/{_LONG}{n}", _HEADERS, "PURGE")),
    Flood("object API", lambda n, _: _request(f"/cache/{n}", _HEADERS), 10, 500),
    Flood("readiness", lambda *_: _request("/.well-known/neurocache-ready", _HEADERS)),
    Flood("metrics", lambda *_: _request("/metrics", ""), 3, 200, is_for_admin=True),
    Flood("totals", lambda *_: _request("/api/v1/totals", ""), 3, 200, is_for_admin=True),
    Flood("chunks of one byte", lambda *_: _CHUNKED, 1, 4, is_for_admin=True),
    Flood(
        "whitespace",
        lambda *_: _request("/", "X:".ljust(30_000) + "\0\r\n"),
        1,
        4,
        is_for_admin=True,
    ),
    Flood("hostile pages", lambda n, client: _view(f"/hostile/{n}/{client}"), 10),
)


async def serve_origin(
    workers: asyncio.Semaphore, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Respond on one connection. The first segment of the path selects the kind of response."""
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
        while True:
            path = (await reader.readuntil(b"\r\n\r\n")).split(b" ")[1].decode()
            name = path.split("/")[1]
            media_type, body = _BODIES.get(name, ("text/html", ""))
            body += f"<!-- {path} -->\n"
            ttl_s = {"none": 0, "short": 3}.get(name, 600)
            if name == "slow":
                async with workers:
                    await asyncio.sleep(0.05)
            writer.write(
                f'HTTP/1.1 200 OK\r\nContent-Type: {media_type}\r\nETag: "1"\r\n'
                f"Cache-Control: max-age={ttl_s}\r\nContent-Length: {len(body)}\r\n\r\n"
                f"{body}".encode()
            )


async def send(flood: Flood, port: int, client: int, statuses: Counter[int]) -> None:
    """Send one client's requests from its own address, and read responses for at most 20 s."""
    address = f"127.{1 + client // 250}.{client % 250}.1"
    requests = "".join(flood.make_request(number, client) for number in range(flood.request_count))
    with contextlib.suppress(OSError):
        reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(address, 0))
        with contextlib.closing(writer):
            writer.write((requests + _request("/healthz", "Connection: close\r\n")).encode())
            async with asyncio.timeout(20):
                while data := await reader.read(1 << 20):
                    statuses.update(map(int, _STATUS.findall(data)))


def probe(node: ServedNode, is_done: Callable[[], bool]) -> Iterator[float]:
    """Yield the CPU time of the loop's thread during each `/healthz`, in seconds.

    The first value only reports that it has connected. A flood could fill the listen queue.
    """
    file = Path(f"/proc/{node.process.worker_pid}/task/{node.process.worker_pid}/schedstat")
    with contextlib.closing(http.client.HTTPConnection(*node.admin, timeout=60)) as connection:
        connection.connect()
        yield 0.0
        while not is_done():
            before_ns = int(file.read_text().split()[0])
            connection.request("GET", "/healthz")
            connection.getresponse().read()
            yield (int(file.read_text().split()[0]) - before_ns) / 1e9
            time.sleep(0.002)


async def measure(flood: Flood, program: Sequence[str], settle_s: float) -> float:
    """Send a flood to a new node. Print and return the longest time for which it was busy."""
    server = await asyncio.start_server(
        partial(serve_origin, asyncio.Semaphore(4)), "127.0.0.1", backlog=1_024
    )
    origin = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    with tempfile.TemporaryDirectory() as name, contextlib.closing(server):
        (file := Path(name) / "sites.toml").write_text(
            f'[[site]]\nhosts = ["*"]\norigins = ["{origin}"]\npredictive_delivery = true\n'
            'stale = [{ outdated_max = "1/1000" }]\n'
        )
        args = "--config", str(file), "--cache-size", "1GiB", "--set", "objects.hosts=localhost"
        with served(Path(name), *args, program=program) as node, ThreadPoolExecutor(1) as pool:
            done, statuses = asyncio.Event(), Counter[int]()
            samples = probe(node, done.is_set)
            longest = pool.submit(max, itertools.chain([next(samples)], samples))
            port = (node.admin if flood.is_for_admin else node.edge).port
            try:
                clients = range(flood.client_count)
                await asyncio.gather(*(send(flood, port, n, statuses) for n in clients))
                await asyncio.sleep(settle_s)
            finally:
                done.set()
            busy_s = await asyncio.wrap_future(longest)
    print(f"{flood.name}: {1_000 * busy_s:.0f} ms; responses: {dict(statuses)}", flush=True)
    return busy_s


def main(args: Sequence[str] | None = None) -> int:
    """Run the benchmark, and return 1 if a flood keeps the loop busy for more than 100 ms."""
    parser = argparse.ArgumentParser(prog="bench.event_loop", description=__doc__)
    parser.add_argument("--program", type=Path, help="a single binary instead of the source tree")
    parser.add_argument("--only", nargs="+", choices=[flood.name for flood in FLOODS])
    parser.add_argument("--tiny", action="store_true")
    options = parser.parse_args(args)
    program = SOURCES if options.program is None else [str(options.program.resolve())]
    results = []
    for flood in (each for each in FLOODS if not options.only or each.name in options.only):
        sized = flood._replace(request_count=1, client_count=1) if options.tiny else flood
        results.append(uvloop.run(measure(sized, program, 0 if options.tiny else 5)))
    return int(max(results) > BUSY_S_MAX and not options.tiny)


if __name__ == "__main__":
    raise SystemExit(main())

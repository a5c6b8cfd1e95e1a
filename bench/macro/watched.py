"""What people who watch cost a node: python -m bench.macro.watched [--write].

Owns ten open dashboards and a scrape every five seconds, as browsers and Prometheus ask for them,
and the comparison: the same steady traffic in turns with and without them. CPU time of the whole
node counts, since it is what hits lack where all processors are busy.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.macro.measure import cpu_time_us, warm
from bench.macro.servers import ROOT, NeuroCache, Origin
from neuro.units import Address, parse_address

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

DASHBOARDS: Final = 10
TOP_INTERVAL_S: Final = 5.0
SCRAPE_INTERVAL_S: Final = 5.0
SCRAPE_FIELDS: Final = (
    "Accept: application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5\r\n"
    "Accept-Encoding: gzip\r\n"
)
PAGE_FIELDS: Final = "X-NeuroCache-Action: 1\r\n"
HITS_PER_S: Final = 200
BODY_BYTES: Final = 1_024
TARGET_PERCENT: Final = 1.0
_CLOSED: Final = (asyncio.IncompleteReadError, ConnectionResetError, BrokenPipeError)
SERVER_CORE, LOAD_CORE = 0, 1
PAGE: Final = ROOT / "docs" / "benchmarks" / "monitoring-overhead.md"
_HEAD: Final = f"""\
# What watching costs

CPU time of a node, all threads, under {HITS_PER_S:,} hits a second: in turns alone, and with
{DASHBOARDS} dashboards open on their first page and a scrape of `/metrics` every
{SCRAPE_INTERVAL_S:.0f} seconds. The difference is what hits lack where they keep a processor busy.
Made by
`python -m bench.macro.watched --write`.

"""


class WatchedNode(NeuroCache):
    """A node whose admin port is known."""

    admin = Address("127.0.0.1", 0)

    def command(self) -> list[str]:
        """The same one."""
        words = super().command()
        self.admin = parse_address(words[words.index("--admin") + 1])
        return words


async def follow(admin: Address) -> None:
    """A dashboard's stream of events, read as it comes."""
    reader, writer = await asyncio.open_connection(*admin)
    with contextlib.closing(writer):
        writer.write(f"GET /api/v1/live HTTP/1.1\r\nHost: {admin}\r\n{PAGE_FIELDS}\r\n".encode())
        while await reader.read(1 << 16):
            pass
    raise ConnectionError("the stream of events ended")


async def ask_again(admin: Address, path: str, interval_s: float, fields: str) -> None:
    """Asks for a document over and over, on one connection for as long as the node keeps it."""
    while True:
        reader, writer = await asyncio.open_connection(*admin)
        with contextlib.closing(writer), contextlib.suppress(*_CLOSED):
            while True:
                writer.write(f"GET {path} HTTP/1.1\r\nHost: {admin}\r\n{fields}\r\n".encode())
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                if not head.startswith(b"http/1.1 200"):
                    raise RuntimeError(f"{path}: {head[:60]!r}")
                length = int(head.partition(b"content-length: ")[2].split(b"\r")[0])
                await reader.readexactly(length)
                await asyncio.sleep(interval_s)


@contextlib.asynccontextmanager
async def watched(admin: Address) -> AsyncIterator[None]:
    """Everybody watches meanwhile; whoever is refused ends the run."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(follow(admin)) for _ in range(DASHBOARDS)]
        asked = [("/api/v1/top", TOP_INTERVAL_S, PAGE_FIELDS)] * DASHBOARDS
        asked.append(("/metrics", SCRAPE_INTERVAL_S, SCRAPE_FIELDS))
        tasks += [group.create_task(ask_again(admin, *each)) for each in asked]
        yield
        for task in tasks:
            task.cancel()


async def spend(node: WatchedNode, seconds: float) -> float:
    """CPU milliseconds a second under steady traffic."""
    words = ["--h1", "-c", "1", "--rps", str(HITS_PER_S), "-n", str(int(HITS_PER_S * seconds))]
    url = f"http://127.0.0.1:{node.port}/{BODY_BYTES}"
    before = cpu_time_us(node.pid)
    load = await asyncio.create_subprocess_exec(
        "h2load", *words, url, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    if await load.wait():
        raise RuntimeError("h2load failed")
    return (cpu_time_us(node.pid) - before) / 1_000 / seconds


async def compare(node: WatchedNode, options: argparse.Namespace) -> list[float]:
    """What watching adds in each round, in milliseconds of CPU a second."""
    added = []
    for number in range(options.rounds):
        alone = await spend(node, options.seconds)
        async with watched(node.admin):
            beside = await spend(node, options.seconds)
        added.append(beside - alone)
        print(f"round {number + 1}: {alone:.1f} and {beside:.1f} ms a second", file=sys.stderr)
    return added


def main(arguments: list[str] | None = None) -> int:
    """Measures; exit code 1 where it costs more than it may."""
    parser = argparse.ArgumentParser(prog="python -m bench.macro.watched", description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=10.0, help="of each turn")
    parser.add_argument("--write", action="store_true", help="the figures to docs/benchmarks/")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as folder:
        sizes = (BODY_BYTES,)
        origin = Origin(Path(folder) / "origin", 0, sizes, LOAD_CORE)
        origin.start()
        node = WatchedNode(Path(folder) / "node", origin.port, sizes, SERVER_CORE)
        try:
            node.start()
            warm(node, origin.port, BODY_BYTES)
            added = asyncio.run(compare(node, options))
        finally:
            node.stop()
            origin.stop()
    middle, worst = statistics.median(added), max(added)
    text = (
        f"| added a second | median of {len(added)} | most |\n|---|---:|---:|\n"
        f"| milliseconds of CPU | {middle:.1f} | {worst:.1f} |\n"
        f"| of one processor | {middle / 10:.2f} % | {worst / 10:.2f} % |\n"
    )
    print(text)
    if options.write:
        PAGE.write_text(_HEAD + text, encoding="utf-8")
    return int(middle / 10 >= TARGET_PERCENT)


if __name__ == "__main__":
    sys.exit(main())

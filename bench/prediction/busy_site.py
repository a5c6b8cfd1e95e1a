"""Measures whether prediction keeps its gain as traffic grows, on one node or on three.

A real log is replayed 20 times as fast, in many independent sections of one site, each with its own
URLs and visitors. Every section sees the same traffic, so the gain should not depend on their
number. Two deployments get the same requests: one with predictive delivery, and one without
prediction. docs/benchmarks/busy-site.md has the results.

The log has no pages. Their links are the clicks in its later part, which is not replayed.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import re
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

import uvloop

from bench.prediction import log_formats
from tests.support.cluster import Cluster
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from neuro.util.units import Address

SPEED: Final = 20
DURATION_S: Final = 210
STAGGER_S: Final = 20
PAGE_TTL_S: Final = 30
PAGE_LATENCY_S: Final = 0.08
KEPT_SHARE_MIN: Final = 0.85
"""The part of the smallest run's gains that the largest run must keep."""
_SLEEP_S_MIN: Final = 0.004
_LATE_S: Final = 0.25
_URL: Final = re.compile(r"[\w/.-]+")
_REQUEST: Final = (
    "GET {} HTTP/1.1\r\nHost: site.test\r\nUser-Agent: Mozilla/5.0 Chrome/156.0.0.0\r\n"
    "Accept: */*\r\nX-Forwarded-For: 2001:db8:{:x}:{:x}::1\r\nX-Forwarded-Proto: https\r\n\r\n"
)
_HEADING: Final = (
    "| Nodes | Requests/s | No wait, off | No wait, on | Gain | Clicks named | Origin requests "
    "| CPU, off | CPU, on | By GPT-2 | Errors | Late |\n|" + "---:|" * 12
)


class Visit(NamedTuple):
    """One request. Only those of the second half are scored."""

    at_s: float
    url: str
    client: int
    is_scored: bool


class Deployment:
    """An origin, the connections to the nodes in front of it, and what their clients have seen."""

    def __init__(self, links: Mapping[str, Iterable[str]]) -> None:
        self._links = links
        self.counts = Counter[str]()
        self.edges: list[Address] = []
        self._idle: dict[Address, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = {}
        self._listed: dict[int, list[str]] = {}

    async def serve_origin(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Respond on one connection. X-Sent tells a client whether it has waited for the origin."""
        with (
            contextlib.closing(writer),
            contextlib.suppress(OSError, EOFError, asyncio.CancelledError),
        ):
            while True:
                url = (await reader.readuntil(b"\r\n\r\n")).split(b" ")[1].decode()
                self.counts["origin"] += 1
                kind, ttl_s = ("text/html", PAGE_TTL_S) if is_page(url) else ("image/gif", 86_400)
                await asyncio.sleep(PAGE_LATENCY_S * is_page(url))
                section, _, path = url[1:].partition("/")
                links = self._links.get(f"/{path}", ())
                body = "".join([url, *(f'<a href="/{section}{link}"></a>' for link in links)])
                writer.write(
                    f"HTTP/1.1 200 OK\r\nContent-Type: {kind}\r\nCache-Control: max-age={ttl_s}\r\n"
                    f"X-Sent: {time.time()}\r\nContent-Length: {max(800, len(body))}\r\n\r\n"
                    f"{body:800}".encode()
                )

    async def visit(self, visit: Visit) -> None:
        """Request a URL, and after a page its speculation rules."""
        _, url, client, is_scored = visit
        try:
            began_s = time.time()
            headers, _ = await self._get(url, client)
            if not is_page(url):
                return
            if is_scored:
                self.counts["views"] += 1
                self.counts["no wait"] += float(headers["x-sent"]) < began_s
                self.counts["clicks"] += client in self._listed
                self.counts["named"] += url in self._listed.get(client, ())
            listed = self._listed[client] = []
            if path := headers.get("speculation-rules"):
                _, body = await self._get(path.strip('"'), client)
                for rule in json.loads(body).get("prefetch", ()):
                    listed += rule["urls"] if rule["eagerness"] == "immediate" else ()
        except (OSError, EOFError, KeyError, ValueError):
            self.counts["errors"] += 1

    async def _get(self, url: str, client: int) -> tuple[dict[str, str], bytes]:
        edge = self.edges[client % len(self.edges)]
        idle = self._idle.setdefault(edge, [])
        while idle and idle[-1][0].at_eof():
            idle.pop()[1].close()
        reader, writer = idle.pop() if idle else await asyncio.open_connection(edge.host, edge.port)
        writer.write(_REQUEST.format(url, *divmod(client, 1 << 16)[::-1]).encode())
        lines = (await reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")[1:-2]
        headers = {name.lower(): text for name, text in (line.split(": ", 1) for line in lines)}
        body = await reader.readexactly(int(headers["content-length"]))
        idle.append((reader, writer))
        return headers, body


def is_page(url: str) -> bool:
    """Whether the origin responds with HTML."""
    return url.endswith((".html", "/"))


def make_visits(folder: Path, copies: int) -> list[Visit]:
    """Return the start of NASA's July log, once for each section."""
    requests = list(log_formats.SOURCES["nasa"].read(folder))
    log, clients, free_s = [], dict[str, int](), dict[str, float]()
    for at_s, name, url, *_ in requests:
        if _URL.fullmatch(url):
            start_s = max((at_s - requests[0].at_s) / SPEED, free_s.get(name, 0))
            free_s[name] = start_s + (0.15 if is_page(url) else 0.01)
            if start_s < DURATION_S:
                log.append((start_s, clients.setdefault(name, len(clients)), url))
    visits, random = [], Random(1)
    for copy in range(copies):
        offset_s = random.uniform(0, STAGGER_S)
        section = f"/part-{chr(97 + copy // 26)}{chr(97 + copy % 26)}"
        visits += [
            Visit(
                at_s + offset_s, section + url, copy * len(clients) + client, 2 * at_s > DURATION_S
            )
            for at_s, client, url in log
        ]
    return sorted(visits)


def infer_links(folder: Path) -> dict[str, dict[str, None]]:
    """Return the pages that were opened after each page, in the part that is not replayed."""
    requests = list(log_formats.SOURCES["nasa"].read(folder))
    links, last_pages = dict[str, dict[str, None]](), dict[str, str]()
    for at_s, name, url, *_ in requests:
        if at_s - requests[0].at_s >= SPEED * DURATION_S and is_page(url) and _URL.fullmatch(url):
            links.setdefault(last_pages.get(name, ""), {})[url] = None
            last_pages[name] = url
    return links


def read_cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its descendants."""
    tasks = list(Path(f"/proc/{pid}/task").iterdir())
    own_s = sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9
    children = [child for task in tasks for child in (task / "children").read_text().split()]
    return own_s + sum(read_cpu_s(int(child)) for child in children)


@contextlib.contextmanager
def run_nodes(
    origin_port: int, count: int, program: Sequence[str], *extra: str, predicts: bool
) -> Iterator[Cluster]:
    """Run a cluster with the defaults, except that it does not train."""
    with tempfile.TemporaryDirectory() as name:
        file, value = Path(name) / "neurocache.toml", str(predicts).lower()
        file.write_text(
            f'[[site]]\nhosts = ["site.test"]\norigins = ["http://127.0.0.1:{origin_port}"]\n'
            f"predictive_delivery = {value}\n"
        )
        args = ["--config", str(file), "--trusted-proxies", "127.0.0.1", *extra]
        args += ["--set", f"prediction.enabled={value}", "--set", "prediction.training=false"]
        with Cluster(Path(name), *args, count=count, memory="512MiB", program=program) as cluster:
            cluster.start()
            if count > 1:  # A single node takes no lease.
                cluster.wait_until_joined()
            yield cluster


async def measure(
    folder: Path, copies: int, count: int, program: Sequence[str]
) -> tuple[float, float]:
    """Print a row of the table, and return the gain and the percentage of named clicks."""
    visits, links = make_visits(folder, copies), infer_links(folder)
    on, off = deployments = Deployment(links), Deployment(links)
    with contextlib.ExitStack() as stack:
        clusters = []
        for each in deployments:
            server = await asyncio.start_server(each.serve_origin, "127.0.0.1", backlog=1_024)
            stack.callback(server.close)
            port = server.sockets[0].getsockname()[1]
            clusters.append(
                stack.enter_context(run_nodes(port, count, program, predicts=each is on))
            )
            each.edges = [node.edge for node in clusters[-1].nodes.values()]

        def read_all_cpu_s() -> list[float]:
            return [
                sum(read_cpu_s(n.process.pid) for n in each.nodes.values()) for each in clusters
            ]

        await asyncio.sleep(5)
        before_s, start_s, late = read_all_cpu_s(), time.monotonic(), 0
        async with asyncio.TaskGroup() as tasks:
            for visit in visits:
                if (ahead_s := start_s + visit.at_s - time.monotonic()) > _SLEEP_S_MIN:
                    await asyncio.sleep(ahead_s)
                late += ahead_s < -_LATE_S
                for each in deployments:
                    tasks.create_task(each.visit(visit))
        cpu_us = [
            1e6 * (b - a) / len(visits) for a, b in zip(before_s, read_all_cpu_s(), strict=True)
        ]
        state = clusters[0].nodes[1].get_json("/api/v1/prediction")[1]
    with_, without = (100 * each.counts["no wait"] / each.counts["views"] for each in deployments)
    named = 100 * on.counts["named"] / on.counts["clicks"]
    print(
        f"| {count} | {len(visits) / DURATION_S:,.0f} | {without:.1f}% | {with_:.1f}% "
        f"| {with_ - without:.1f} | {named:.1f}% "
        f"| {on.counts['origin'] / off.counts['origin']:.2f} "
        f"| {cpu_us[1]:.0f} µs | {cpu_us[0]:.0f} µs | {state['next']['model_share']:.0%} "
        f"| {on.counts['errors'] + off.counts['errors']} | {late / len(visits):.1%} |",
        flush=True,
    )
    return with_ - without, named


def main() -> int:
    """Run the benchmark, and return 1 if the largest run has lost too much of the gains."""
    parser = argparse.ArgumentParser(prog="bench.prediction.busy_site", description=__doc__)
    parser.add_argument(
        "--traces", type=Path, required=True, help="directory with the public traces"
    )
    parser.add_argument("--program", type=Path, help="single binary; default: the source tree")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--copies", type=int, nargs="+", default=[2, 80], help="sections per run")
    options = parser.parse_args()
    program = [str(options.program.resolve())] if options.program else SOURCES
    print(_HEADING)
    results = [
        uvloop.run(measure(options.traces, copies, options.nodes, program))
        for copies in options.copies
    ]
    pairs = zip(results[0], results[-1], strict=True)
    return int(any(last < KEPT_SHARE_MIN * first for first, last in pairs))


if __name__ == "__main__":
    sys.exit(main())

"""Faulty traffic over HTTP/1.1, TLS, HTTP/2 and HTTP/3, with purges and reloads."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import signal
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from bench.compiler import find_c_compiler
from tests.soak.stress import http1, origin, site
from tests.soak.stress.exchanges import choose_path
from tests.soak.stress.multiplexed import Http2, Http3
from tests.soak.stress.runner import Setup, Workload
from tests.soak.stress.state import STALL_S, Run
from tests.support.certificate_files import write
from tests.support.certificates import make_certificate
from tests.support.node_process import ServedNode

Action = Callable[[Run, int], Awaitable[None]]
_CLIENTS: tuple[Action, ...] = (*[http1.visit] * 24, *[Http2.visit] * 6, *[Http3.visit] * 3)


def build_guard_library(directory: Path) -> Path:
    """Compile guard_pages.c into `directory`, and return the library."""
    library, source = directory / "guard_pages.so", Path(__file__).parents[1] / "guard_pages.c"
    options = ["-O1", "-fno-builtin", "-shared", "-fPIC"]
    subprocess.run([*find_c_compiler(), *options, "-o", library, source], check=True)
    return library


@dataclass
class Mixed(Workload):
    """Send faulty traffic in all protocols to nodes under guard pages, with faulty origins."""

    requests: int = 20_000
    nodes: int = 1

    def is_done(self, run: Run, node: ServedNode) -> bool:
        """Whether to stop. Called between requests with the first node."""
        return run.counts["requests"] >= self.requests

    async def drive(self, run: Run, setup: Setup) -> None:
        origins = await _start_origins(run, setup)
        node_settings, file = site.make_node_settings(run), setup.directory / "node.toml"

        def configure() -> None:
            text = node_settings + site.make_site_settings(run, origins)
            write(setup.directory / "next.toml", text.encode()).rename(file)

        async def reload(*_: object) -> None:
            await asyncio.sleep(run.uniform(0.5, 3))
            configure()
            for node in nodes:
                node.signal(signal.SIGHUP)

        async def repeat(action: Action) -> None:
            while not run.failures and _are_running(nodes) and not self.is_done(run, nodes[0]):
                with contextlib.suppress(ConnectionError, ssl.SSLError):
                    await action(run, run.choice(nodes).edge.port)

        configure()
        preload = f"LD_PRELOAD={build_guard_library(setup.directory)}"
        launcher = ("env", preload, "NEUROCACHE_DISABLE_POOLS=1", "MALLOC_PERTURB_=165")
        cluster = await setup.start_nodes(
            "--config", str(file), count=self.nodes, launcher=launcher
        )
        nodes = list(cluster.nodes.values())
        async with asyncio.TaskGroup() as tasks:
            for action in (*_CLIENTS, _purge, reload):
                tasks.create_task(repeat(action))
        if not all("guard pages are active" in node.log_file.read_text() for node in nodes):
            run.failures.append("a node did not use the guard pages")
        if self.nodes > 1 and _are_running(nodes):
            shared = sum(node.read_metric("peer_received_bytes_total") for node in nodes)
            run.counts["bytes from peers"] = int(shared)
            if not shared:
                run.failures.append("the nodes did not share their caches")


def _are_running(nodes: list[ServedNode]) -> bool:
    return all(node.process.poll() is None for node in nodes)


async def _start_origins(run: Run, setup: Setup) -> list[str]:
    """Write the files that the site needs, start its origins, and return their URLs."""
    directory = setup.directory
    write(directory / "credentials", b"aws_access_key_id = ID\naws_secret_access_key = secret\n")
    write(directory / "small.html", b"error")
    write(directory / "large.html", b"error" * 20_000)
    certificate, context = make_certificate("localhost"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(
        write(directory / "origin.pem", certificate.chain_pem),
        write(directory / "origin.key", certificate.key_pem),
    )
    urls = []
    for tls in (None, None, None, context):
        server = await setup.start_origin(
            functools.partial(origin.respond, run), ssl=tls, limit=1 << 20
        )
        urls.append(f"https://localhost:{server.port}" if tls else server.url)
    return urls


async def _purge(run: Run, port: int) -> None:
    await asyncio.sleep(0.25)
    path = "/a/*" if run.chance(0.2) else choose_path(run)
    soft = run.choice(("", "NeuroCache-Purge-Soft: 1\r\n"))
    reader, writer = await http1.connect(run, port)
    try:
        writer.write(f"PURGE {path} HTTP/1.1\r\nHost: {site.HOST}\r\n{soft}\r\n".encode())
        async with asyncio.timeout(STALL_S):
            run.counts["purges"] += (await reader.readline()).startswith(b"HTTP/1.1 2")
    finally:
        run.disconnect(writer)

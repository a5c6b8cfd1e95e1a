"""Five nodes that share their caches on a faulty network. Needs root for network namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import itertools
import json
import signal
import time
import zlib
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Any

from tests.soak.stress.runner import Setup, Workload
from tests.soak.stress.site import HOST, make_text
from tests.soak.stress.state import Run
from tests.support.cluster import Cluster
from tests.support.edge import Client, Reply
from tests.support.etcd_server import enter_etcd
from tests.support.networks import NamespaceNetwork
from tests.support.node_process import DEADLINE_S, request
from tests.support.purge_client import TOKEN
from tests.support.scripted_origin import OriginRequest
from tests.support.waiting import wait_for

NODES = (1, 2, 3, 4, 5)
_PAGES = [f"/page/{number}" for number in range(60)]
_LARGE_PAGES, _LARGE_BYTES = _PAGES[::12], 400_000
"""Larger than the bodies that are verified before use (zig/src/fetch/peers/response.zig)."""
_CLIENT_COUNT = 6
_CLIENT_TIMEOUT_S = 20.0
"""The longest that a user would wait. A node without peers falls back to the origin much sooner."""
_CALM_REQUESTS, _CALM_PURGES = 100, 1
"""What must complete before and after each fault."""
_LOSS_PERCENT = 25


def make_body(path: str, version: int) -> bytes:
    """Return the body of a page: its path and version, and then text that depends on both."""
    head = f"{path} {version}\n"
    size = _LARGE_BYTES if path in _LARGE_PAGES else 500 + zlib.crc32(path.encode()) % 30_000
    return head.encode() + make_text(head, size)


class Versions:
    """The versions of the pages at the origin, and those that each node may still serve."""

    def __init__(self) -> None:
        self.current: Counter[str] = Counter()
        self.purges: list[tuple[int, str, int]] = []
        """Acknowledged purges: sequence number, path and the oldest valid version."""
        self.positions: Counter[int] = Counter()
        """The last purge that each node is known to have applied."""

    async def respond(self, request: OriginRequest) -> None:
        path = request.target.decode()
        lines = (b"Cache-Control: max-age=3600", b"Content-Type: text/plain")
        await request.respond(make_body(path, self.current[path]), *lines)

    def advance(self, node: int, sequence: int | None = None) -> None:
        """Record that a node has applied the purges up to `sequence`, or else all of them."""
        last = max((each[0] for each in self.purges), default=0) if sequence is None else sequence
        self.positions[node] = max(self.positions[node], last)

    def find_oldest_allowed(self, node: int, path: str) -> int:
        known = self.positions[node]
        return max((v for s, p, v in self.purges if p == path and s <= known), default=0)

    def find_fault(self, path: str, reply: Reply, oldest: int) -> str:
        """Return what is wrong with a response, or an empty string."""
        if reply.status != 200:
            return f"status {reply.status}: {reply.body[:100]!r}, {reply.lines}"
        name, _, number = reply.body.partition(b"\n")[0].decode("latin-1").partition(" ")
        if name != path or not number.isdecimal() or reply.body != make_body(path, int(number)):
            return f"wrong bytes: {reply.body[:60]!r}"
        if not oldest <= int(number) <= self.current[path]:
            return f"version {number}, but the oldest allowed is {oldest}: {reply.lines}"
        return ""


class Traffic:
    """Requests and purges for the nodes in `serving`. Requests are never retried."""

    def __init__(self, run: Run, cluster: Cluster, versions: Versions) -> None:
        self.run, self.cluster, self.versions = run, cluster, versions
        self.serving = set(NODES)
        self.is_over = False
        self._nodes = dict(cluster.nodes)  # A restarted node keeps its addresses.
        self._cold = itertools.count()

    async def browse(self) -> None:
        while not self.is_over:
            path = _PAGES[min(int(self.run.expovariate(0.1)), len(_PAGES) - 1)]
            path = f"/cold/{next(self._cold)}" if self.run.chance(0.15) else path
            await self.fetch(self.run.choice(sorted(self.serving)), path)
            await asyncio.sleep(0.02)

    async def fetch(self, node: int, path: str) -> None:
        """Check one response, unless the node was taken down in the meantime."""
        oldest, started_s = self.versions.find_oldest_allowed(node, path), time.monotonic()
        cache_status = b""
        try:
            async with asyncio.timeout(_CLIENT_TIMEOUT_S):
                streams = await asyncio.open_connection(*self._nodes[node].edge)
                with contextlib.closing(Client(*streams)) as client:
                    client.send(b"GET", path.encode())
                    reply = await client.read()
            fault = self.versions.find_fault(path, reply, oldest) if reply.is_whole else "truncated"
            cache_status = reply.cache_status
        except (OSError, EOFError) as error:
            fault = f"no response: {error!r}"
        if node not in self.serving:
            return
        took_ms, counts = int(1_000 * (time.monotonic() - started_s)), self.run.counts
        counts["longest request in ms"] = max(counts["longest request in ms"], took_ms)
        if fault:
            self.run.failures.append(f"node {node}, {path} after {took_ms} ms: {fault}")
            return
        source = "peer" if b"peer-" in cache_status else "origin"
        counts.update(("requests", "hit" if b"; hit" in cache_status else source))

    async def purge_pages(self) -> None:
        """Change and purge one page after another."""
        while True:
            node, path = self.run.choice(sorted(self.serving)), self.run.choice(_PAGES)
            self.versions.current[path] += 1
            status, result = await self._call(node, "purge", {"urls": [f"http://{HOST}{path}"]})
            self.run.counts["purges" if status == 200 else "refused purges"] += 1
            if status == 200:
                self.versions.purges.append((result["sequence"], path, self.versions.current[path]))
                for applied in result["nodes"]["applied"]:
                    self.versions.advance(applied, result["sequence"])
            elif status and not (status == 503 and result.get("code", "").startswith("purge_")):
                self.run.failures.append(f"a purge at node {node}: {status}, {result}")
            await asyncio.sleep(0.3)

    async def watch_positions(self) -> None:
        """Poll each node's purge position, which its later responses must respect."""
        for node in itertools.cycle(NODES):
            if node in self.serving:
                status, found = await self._call(node, "status")
                if status == 200 and node in self.serving:
                    self.versions.advance(node, found["shared"]["purge_position"])
            await asyncio.sleep(0.05)

    async def find_leader(self) -> int:
        """Return the leader's ID, or 1 if no node claims leadership."""
        for node in NODES:
            status, found = await self._call(node, "status")
            if status == 200 and found["store"] and found["store"]["role"] == "leader":
                return node
        return 1

    async def wait_until_caught_up(self) -> None:
        """Wait until every node knows that the others are alive, and has applied all purges."""
        deadline_s = time.monotonic() + DEADLINE_S
        while True:
            responses = [await self._call(node, "status") for node in NODES]
            found = [each["shared"] for status, each in responses if status == 200]
            ready = [e for e in found if len(e["nodes"]) == len(NODES) and not e["purge_catchup"]]
            positions = {each[name] for each in ready for name in ("purge_position", "purge_last")}
            if len(ready) == len(NODES) and len(positions) == 1:
                return
            assert time.monotonic() < deadline_s, f"the nodes have not caught up: {found}"
            await asyncio.sleep(0.1)

    async def wait_for_progress(self) -> None:
        counts = self.run.counts
        requests, purges = counts["requests"] + _CALM_REQUESTS, counts["purges"] + _CALM_PURGES
        await wait_for(
            lambda: (
                self.run.failures or (counts["requests"] >= requests and counts["purges"] >= purges)
            )
        )

    async def _call(self, node: int, name: str, document: object = None) -> tuple[int, Any]:
        """Return the status and body of an admin API response. The status is 0 without one."""
        method, body = ("POST", json.dumps(document).encode()) if document else ("GET", None)
        headers = {"Authorization": f"Bearer {TOKEN}"}
        args = (self._nodes[node].admin, method, f"/api/v1/{name}", body, headers)
        try:
            status, _, text = await asyncio.to_thread(request, *args)
        except OSError, http.client.HTTPException:
            return 0, None
        return status, json.loads(text)


@contextlib.asynccontextmanager
async def partition(traffic: Traffic) -> AsyncIterator[None]:
    """Separate the leader and one other node from the remaining three."""
    leader = await traffic.find_leader()
    minority = {leader, traffic.run.choice([node for node in NODES if node != leader])}
    for hearer, speaker in itertools.permutations(NODES, 2):
        if (hearer in minority) != (speaker in minority):
            traffic.cluster.network.block(hearer, speaker)
    network, etcd = traffic.cluster.network, traffic.cluster.etcd
    if etcd is not None and isinstance(network, NamespaceNetwork):
        for node in minority:
            network.block_servers(node, etcd.port)
    yield


@contextlib.asynccontextmanager
async def cut_one_way(traffic: Traffic) -> AsyncIterator[None]:
    """Drop all packets to the leader, and one direction between two other nodes."""
    leader = await traffic.find_leader()
    others = [node for node in NODES if node != leader]
    for speaker in others:
        traffic.cluster.network.block(leader, speaker)
    traffic.cluster.network.block(*traffic.run.sample(others, 2))
    yield


@contextlib.asynccontextmanager
async def lose_packets(traffic: Traffic) -> AsyncIterator[None]:
    for node in traffic.run.sample(NODES, 2):
        traffic.cluster.network.lose(node, _LOSS_PERCENT)
    yield


@contextlib.asynccontextmanager
async def kill_node(traffic: Traffic) -> AsyncIterator[None]:
    """Kill a node. After its restart, it must know every purge before its first response."""
    traffic.serving.remove(node := traffic.run.choice(NODES))
    traffic.cluster.kill(node)
    yield
    traffic.versions.advance(node)
    await asyncio.to_thread(traffic.cluster.spawn(node).wait_until_ready)
    traffic.serving.add(node)


@contextlib.asynccontextmanager
async def pause_node(traffic: Traffic) -> AsyncIterator[None]:
    traffic.serving.remove(node := traffic.run.choice(NODES))
    traffic.cluster.nodes[node].signal(signal.SIGSTOP)
    yield
    traffic.cluster.nodes[node].signal(signal.SIGCONT)
    traffic.serving.add(node)


_FAULTS: dict[str, Callable[[Traffic], contextlib.AbstractAsyncContextManager[None]]] = {
    "partition": partition,
    "one-way": cut_one_way,
    "loss": lose_packets,
    "node-loss": kill_node,
    "pause": pause_node,
}


@dataclass
class Sharing(Workload):
    """Inject network faults, kills and pauses into five nodes that share their caches.

    Each round injects the next of `faults` for `fault_s` under requests and purges, ends it, and
    fetches every page from every node. No client may see a wrong byte, a version older than a purge
    that its node has applied, or a failed request: the node, a peer or the origin can always
    respond.
    """

    rounds: int = 15
    faults: str = ",".join(_FAULTS)
    fault_s: float = 12.0
    control_plane: str = "raft"

    async def drive(self, run: Run, setup: Setup) -> None:
        names = self.faults.split(",")
        assert _FAULTS.keys() >= set(names), f"the faults are {', '.join(_FAULTS)}"
        traffic = await _start(run, setup, self.control_plane)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(_CLIENT_COUNT):
                tasks.create_task(traffic.browse())
            for name in itertools.islice(itertools.cycle(names), self.rounds):
                await self._run_round(traffic, name)
                run.counts["rounds"] += 1
                print(f"{name}: {run.counts['requests']:,} requests so far", flush=True)
                if run.failures:
                    break
            traffic.is_over = True

    async def _run_round(self, traffic: Traffic, name: str) -> None:
        async with asyncio.TaskGroup() as tasks:
            running = [
                tasks.create_task(each()) for each in (traffic.purge_pages, traffic.watch_positions)
            ]
            await traffic.wait_for_progress()
            async with _FAULTS[name](traffic):
                await asyncio.sleep(self.fault_s)
            traffic.cluster.network.heal()
            await traffic.wait_for_progress()
            for task in running:
                task.cancel()
        await traffic.wait_until_caught_up()
        for node in NODES:
            traffic.versions.advance(node)
            for path in _PAGES:
                await traffic.fetch(node, path)


async def _start(run: Run, setup: Setup, control_plane: str) -> Traffic:
    network, versions = NamespaceNetwork(), Versions()
    await network.start(NODES, is_udp=False)
    setup.stack.push_async_callback(network.close)
    origin = await setup.start_origin(versions.respond, network.clients_address)

    def list_addresses(node: int) -> tuple[str, ...]:
        (host,) = network.hosts(node)
        return "--edge", f"{host}:8080", "--admin", f"{host}:9001"

    cluster = await setup.start_nodes(
        *("--origin", origin.url, "--insecure", "--set", "node.shutdown_timeout=5s"),
        *setup.write_purge_token(),
        count=len(NODES),
        node_args=list_addresses,
        threads=1,
        network=network,
        etcd=enter_etcd(setup.stack, setup.directory, control_plane, host=network.clients_address),
        has_tls=True,
        memory="32MiB",
    )
    traffic = Traffic(run, cluster, versions)
    await traffic.wait_until_caught_up()
    return traffic

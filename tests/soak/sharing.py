"""Soak of five nodes that share content on a faulty network: `python -m tests.soak.sharing`.

Each round injects one fault under load, purges URLs, heals the network and fetches every URL from
every node. No client may see a wrong byte, a version older than a purge that its node has applied,
or a failed request, since the node, a peer or the origin can always respond. Needs root for network
namespaces.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from neuro.cluster.pki import ca
from tests.soak.networks import NamespaceNetwork
from tests.soak.sharing_workload import CLIENT_COUNT, HOST, PAGE_COUNT, Reply, World, fetch
from tests.support.node_process import NodeProcess, clean_environment

NODES = (1, 2, 3, 4, 5)
CALM_S = 0.5
LOSS_PERCENT = 25
PURGE_PAUSE_S = 0.3
EDGE_PORT, ADMIN_PORT = 8080, 9001
READY_S = 60.0
POLL_S = 0.1
TOKEN = "soak-token-of-this-run"


@dataclass
class Run:
    """Everything of one run."""

    network: NamespaceNetwork
    nodes: SharingNodes
    world: World
    chance: random.Random
    fault_s: float
    purged: int = 0
    refused: int = 0
    reports: list[str] = field(default_factory=list)

    async def purge_one(self, taker: int) -> None:
        """A new version of a page, and a purge of the old one."""
        path = f"/page/{self.chance.randrange(PAGE_COUNT)}"
        self.world.versions[path] += 1
        version = self.world.versions[path]
        status, told = await self.nodes.purge(taker, path)
        if status == 200:
            self.purged += 1
            self.world.purges.append((told["sequence"], path, version))
            for node in told["nodes"]["applied"]:
                self.note_position(node, told["sequence"])
        else:
            self.refused += 1
            is_clear = status in (0, 503) and told.get("code", "").startswith("purge_")
            if status != 0 and not is_clear:
                self.world.faults.append(f"a purge at node {taker}: {status}, {told}")

    def note_position(self, node: int, sequence: int) -> None:
        """A node is known to have carried out purges up to this one."""
        self.world.positions[node] = max(self.world.positions[node], sequence)

    async def keep_purging(self, takers: Callable[[], list[int]]) -> None:
        """One purge after another, at nodes that are up."""
        while True:
            if among := takers():
                await self.purge_one(self.chance.choice(among))
            await asyncio.sleep(PURGE_PAUSE_S)

    async def watch_positions(self) -> None:
        """Poll each node's purge position, which its later responses must respect."""
        for node in itertools.cycle(self.nodes.nodes):
            if node in self.world.serving:
                found = await self.nodes.shared(node)
                if found is not None and node in self.world.serving:
                    self.note_position(node, found["purge_position"])
            await asyncio.sleep(POLL_S / 2)

    async def bring_back(self, node: int) -> None:
        """Restart a killed node, which must know every purge before its first response."""
        self.world.positions[node] = max((s for s, _, _ in self.world.purges), default=0)
        self.nodes.spawn(node)
        await self.nodes.wait_until_ready(node)
        self.world.serving.add(node)


async def partition(run: Run) -> str:
    """Two nodes, one of them the leader, are parted from the three others."""
    leader = await run.nodes.find_leader() or 1
    other = run.chance.choice([node for node in NODES if node != leader])
    few = {leader, other}
    for hearer, speaker in itertools.permutations(NODES, 2):
        if (hearer in few) != (speaker in few):
            run.network.block(hearer, speaker)
    await asyncio.sleep(run.fault_s)
    run.network.heal()
    return f"{sorted(few)} parted from the others"


async def one_way(run: Run) -> str:
    """Drop all packets to the leader, and one direction between two other nodes."""
    deaf = await run.nodes.find_leader() or 1
    for speaker in NODES:
        if speaker != deaf:
            run.network.block(deaf, speaker)
    hearer, speaker = run.chance.sample([node for node in NODES if node != deaf], 2)
    run.network.block(hearer, speaker)
    await asyncio.sleep(run.fault_s)
    run.network.heal()
    return f"{deaf} deaf to all, {hearer} deaf to {speaker}"


async def lossy(run: Run) -> str:
    """Two nodes lose a share of what others send them."""
    nodes = run.chance.sample(NODES, 2)
    for node in nodes:
        run.network.lose(node, LOSS_PERCENT)
    await asyncio.sleep(run.fault_s)
    run.network.heal()
    return f"{nodes} lost {LOSS_PERCENT} % of what peers sent"


async def node_loss(run: Run) -> str:
    """kill -9 of a node under load; it comes back."""
    node = run.chance.choice(NODES)
    run.world.serving.discard(node)
    run.nodes.kill(node)
    await asyncio.sleep(run.fault_s)
    await run.bring_back(node)
    return f"node {node} killed and back"


async def pause(run: Run) -> str:
    """SIGSTOP of a node: its connections stay, and it says nothing."""
    node = run.chance.choice(NODES)
    run.world.serving.discard(node)
    run.nodes.signal(node, signal.SIGSTOP)
    await asyncio.sleep(run.fault_s)
    run.nodes.signal(node, signal.SIGCONT)
    run.world.serving.add(node)
    return f"node {node} paused"


FAULTS: dict[str, Callable[[Run], Awaitable[str]]] = {
    "partition": partition,
    "one-way": one_way,
    "loss": lossy,
    "node-loss": node_loss,
    "pause": pause,
}


async def run_round(run: Run, name: str) -> None:
    """Inject one fault under load, heal it and check every URL.

    Raises:
        AssertionError: The cluster did not catch up.
    """
    world, started_s = run.world, time.monotonic()
    before, purged, refused = sum(world.completed.values()), run.purged, run.refused
    world.longest_s = 0.0
    tasks = [
        asyncio.create_task(run.keep_purging(lambda: sorted(world.serving))),
        asyncio.create_task(run.watch_positions()),
    ]
    try:
        await asyncio.sleep(CALM_S)
        told = await FAULTS[name](run)
        await asyncio.sleep(CALM_S)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    failed = [task for task in tasks if not task.cancelled() and task.exception()]
    assert not failed, failed
    await run.nodes.wait_until_caught_up()
    last = max((sequence for sequence, _, _ in world.purges), default=0)
    for node in NODES:
        run.note_position(node, last)
        for number in range(PAGE_COUNT):
            await world.send(node, f"/page/{number}")
    run.reports.append(
        f"{name}: {told}; {sum(world.completed.values()) - before} requests, the longest "
        f"{world.longest_s:.1f} s ({world.longest_told}), {run.purged - purged} purges, "
        f"{run.refused - refused} refused, {time.monotonic() - started_s:.0f} s"
    )


async def soak(
    directory: Path, names: list[str], *, seed: int, seconds: float, fault_s: float
) -> Run:
    """Run rounds until every fault has occurred and time is up.

    Raises:
        NotPermitted: Network namespaces cannot be created.
        AssertionError: A node exited, or the cluster did not catch up.
    """
    network = NamespaceNetwork()
    await network.start(NODES, is_udp=False)
    world = World(seed, {})
    try:
        async with world.running_origin(network.clients_address) as url:
            nodes = SharingNodes(directory, network, NODES, url)
            run = Run(network, nodes, world, random.Random(seed), fault_s)
            try:
                await _run_rounds(run, names, seconds)
            finally:
                nodes.close()
    finally:
        await network.close()
    return run


async def _run_rounds(run: Run, names: list[str], seconds: float) -> None:
    world, nodes = run.world, run.nodes
    for node in NODES:
        world.addresses[node] = (nodes.host(node), EDGE_PORT)
        nodes.spawn(node)
    for node in NODES:
        await nodes.wait_until_ready(node)
    world.serving |= set(NODES)
    await nodes.wait_until_caught_up()
    clients = [asyncio.create_task(world.browse()) for _ in range(CLIENT_COUNT)]
    until_s = time.monotonic() + seconds
    try:
        for count, name in enumerate(itertools.cycle(names)):
            if count >= len(names) and time.monotonic() >= until_s:
                break
            await run_round(run, name)
            print(run.reports[-1], flush=True)
        world.stop()
        await asyncio.gather(*clients)
    finally:
        for client in clients:
            client.cancel()


def main() -> int:
    """Runs; exit code 1 when a promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.sharing", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="how long (default: 10)")
    parser.add_argument("--seed", type=int, default=0, help="of every choice (0: any)")
    parser.add_argument("--fault-seconds", type=float, default=12.0, help="of each fault")
    parser.add_argument("--faults", default=",".join(FAULTS), help="of these, in this order")
    parser.add_argument("--directory", type=Path, help="kept afterwards; else a temporary one")
    options = parser.parse_args()
    seed = options.seed or random.SystemRandom().randrange(1, 1 << 31)
    print(f"five nodes in network namespaces, seed {seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="soak-") as temporary:
        directory = options.directory or Path(temporary)
        directory.mkdir(parents=True, exist_ok=True)
        names = options.faults.split(",")
        seconds = 60 * options.minutes
        work = soak(directory, names, seed=seed, seconds=seconds, fault_s=options.fault_seconds)
        run = asyncio.run(work)
    for fault in run.world.faults[:20]:
        print(f"FAULT  {fault}")
    completed = ", ".join(f"{count} {word}" for word, count in run.world.completed.most_common())
    print(
        f"{'FAIL' if run.world.faults else 'PASS'}: {completed}; {run.world.origin_count} origin "
        f"requests, {run.purged} purges, {len(run.world.faults)} faults"
    )
    return 1 if run.world.faults else 0


# -- Nodes that share content, each in a network namespace of its own: real addresses, real TLS.
# Waiting is polling with a deadline.


class SharingNodes:
    """Nodes 1..n of one cluster."""

    def __init__(
        self, directory: Path, network: NamespaceNetwork, nodes: tuple[int, ...], origin: str
    ) -> None:
        self.nodes = nodes
        self.processes: dict[int, NodeProcess] = {}
        self._directory, self._network = directory, network
        authority = directory / "ca"
        ca.init_ca(authority)
        self._tls = {n: ca.issue_node(authority, n, hosts=network.hosts(n)) for n in nodes}
        token = directory / "token"
        token.write_text(TOKEN, encoding="ascii")
        token.chmod(0o600)
        peers = ",".join(
            f"{node}={network.address(node)}/{network.binds(node)[1].rpartition(':')[2]}"
            for node in nodes
        )
        self._words = [
            "--peers",
            peers,
            "--origin",
            origin,
            "--set",
            f"admin.purge_token_file={token}",
        ]
        self._words += ["--memory", "32MiB", "--threads", "1", "--insecure"]
        self._words += ["--set", "log.format=json", "--set", "node.shutdown_timeout=5s"]

    def host(self, node: int) -> str:
        """A node's address."""
        return self._network.hosts(node)[0]

    def spawn(self, node: int) -> None:
        """Starts a node, or starts it again."""
        directory = self._directory / f"node-{node}"
        directory.mkdir(exist_ok=True)
        raft, client = self._network.binds(node)
        tls = self._tls[node]
        words = [
            *self._network.command(node),
            *(sys.executable, "-m", "neuro.cli.main", "serve", "--id", str(node)),
            *("--data", str(directory / "data"), "--raft-bind", raft, "--client-bind", client),
            *("--edge", f"{self.host(node)}:{EDGE_PORT}"),
            *("--admin", f"{self.host(node)}:{ADMIN_PORT}"),
            *(
                "--set",
                f"cluster.tls_ca_file={tls.ca}",
                "--set",
                f"cluster.tls_certificate_file={tls.certificate}",
            ),
            *("--set", f"cluster.tls_key_file={tls.key}", *self._words),
        ]
        with (directory / "log.jsonl").open("ab") as log:
            self.processes[node] = NodeProcess(
                words, cwd=directory, env=clean_environment(), stdout=subprocess.DEVNULL, stderr=log
            )

    def signal(self, node: int, number: signal.Signals) -> None:
        """Sends a signal to a node."""
        self.processes[node].send_signal(number)

    def kill(self, node: int) -> None:
        """kill -9, and waits for the end."""
        self.processes[node].kill()
        self.processes[node].wait()

    def close(self) -> None:
        """Ends everything by force."""
        for process in self.processes.values():
            process.kill()
            process.wait()

    async def admin(self, node: int, method: str, path: str, body: bytes = b"") -> Reply | None:
        """Send a request to a node's admin port. Return None if it does not respond."""
        lines = [f"{method} {path} HTTP/1.1", f"Host: {self.host(node)}:{ADMIN_PORT}"]
        lines += [f"Authorization: Bearer {TOKEN}", "X-NeuroCache-Action: 1"]
        lines += [f"Content-Length: {len(body)}", "Connection: close", "", ""]
        try:
            async with asyncio.timeout(15):
                request = "\r\n".join(lines).encode() + body
                return await fetch(self.host(node), ADMIN_PORT, request)
        except (OSError, EOFError, ValueError, TimeoutError):
            return None

    async def wait_until_ready(self, node: int) -> None:
        """Returns when `/readyz` says so.

        Raises:
            AssertionError: it ended, or took too long.
        """
        until_s = time.monotonic() + READY_S
        while time.monotonic() < until_s:
            assert self.processes[node].poll() is None, f"node {node} ended: {self.tail(node)}"
            response = await self.admin(node, "GET", "/readyz")
            if response is not None and response.status == 200:
                return
            await asyncio.sleep(POLL_S)
        raise AssertionError(f"node {node} is not ready: {self.tail(node)}")

    async def shared(self, node: int) -> dict[str, Any] | None:
        """Return a node's view of its peers, or None if it does not respond."""
        response = await self.admin(node, "GET", "/api/v1/status")
        if response is None or response.status != 200:
            return None
        document: dict[str, Any] = json.loads(response.body)
        return {**document["shared"], "role": document["store"]["role"]}

    async def find_leader(self) -> int:
        """Return the leader's ID, or 0 if no node claims leadership."""
        for node in self.nodes:
            found = await self.shared(node)
            if found is not None and found["role"] == "leader":
                return node
        return 0

    async def purge(self, node: int, path: str) -> tuple[int, dict[str, Any]]:
        """Purge a URL through a node. Return the status (0 for no response) and the body."""
        body = json.dumps({"urls": [f"http://{HOST}{path}"]}).encode()
        response = await self.admin(node, "POST", "/api/v1/purge", body)
        return (0, {}) if response is None else (response.status, json.loads(response.body))

    async def wait_until_caught_up(self) -> None:
        """Every node knows every other as alive, and has carried out the same purges.

        Raises:
            AssertionError: not in time.
        """
        until_s, found = time.monotonic() + READY_S, []
        while time.monotonic() < until_s:
            found = [await self.shared(node) for node in self.nodes]
            known = [each for each in found if each is not None]
            positions = {(each["purge_position"], each["purge_last"]) for each in known}
            alive = [len(each["nodes"]) for each in known]
            if alive == [len(self.nodes)] * len(self.nodes) and len(positions) == 1:
                (place,) = positions
                if place[0] == place[1] and not any(each["purge_catchup"] for each in known):
                    return
            await asyncio.sleep(POLL_S)
        raise AssertionError(f"not level after {READY_S:.0f} s: {found}")

    def tail(self, node: int) -> str:
        """The end of a node's log."""
        text = (self._directory / f"node-{node}" / "log.jsonl").read_text(errors="replace")
        return "\n".join(text.splitlines()[-8:])


if __name__ == "__main__":
    sys.exit(main())

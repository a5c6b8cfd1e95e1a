"""Checks the object API's guarantees under kills, pauses, partitions and lost disks.

Clients write and read a few keys at all of three nodes, which run in network namespaces. Each round
injects one fault. Its history must then satisfy docs/guides/caching/object-api.md:

- The writes, and reads after the cluster has recovered, are linearizable. No object is lost.
- No read returns a version that was replaced or deleted by a write that its node had confirmed.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import hashlib
import http.client
import itertools
import random
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from neuro.features.objects.stored_objects import format_etag
from neuro.util.units import Address
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.linearizability import UNKNOWN_END, Operation, find_violation
from tests.support.networks import NamespaceNetwork
from tests.support.node_process import SLOW_POLL_S, wait_until
from tests.support.program import SOURCES

NODES = (1, 2, 3)
EDGE_PORT = 8080
TOKEN = "soak-token-of-this-run"
KEY_COUNT, WRITERS_PER_NODE = 4, 2
TIMEOUT_S, PAUSE_S = 20.0, 0.02
CALM_READ_COUNT = 100
"""The number of reads that complete before a fault, and after the recovery from it."""

Reply = tuple[int, dict[str, str], bytes]


@dataclass
class History:
    """What the clients of one round have seen. Times are monotonic nanoseconds."""

    writes: list[Operation] = field(default_factory=list)
    confirmed: list[tuple[int, Operation]] = field(default_factory=list)
    """The writes that have taken effect, once for each node that has confirmed them."""
    reads: list[tuple[int, Operation]] = field(default_factory=list)
    starts: list[tuple[int, int]] = field(default_factory=list)
    """When nodes were started. A node must know all earlier writes before its first response."""

    def find_outdated_read(self) -> str | None:
        """Describe the first read that the guarantee does not allow."""
        effective = [each for each in self.writes if each.result != "failed"]
        for node, read in self.reads:
            confirmed = [w for n, w in self.confirmed if n == node and w.end < read.start]
            # A node that has applied a write has also applied those that ended before it.
            known_before = max(
                [0, *(write.start for write in confirmed)]
                + [at for n, at in self.starts if n == node and at < read.start]
            )
            known = confirmed + [write for write in effective if write.end < known_before]
            replaced_before = max((w.start for w in known if w.key == read.key), default=0)
            if (read.result or replaced_before) and not any(
                (write.key, write.value) == (read.key, read.result)
                and write.start < read.end
                and write.end >= replaced_before
                for write in effective
            ):
                return f"node {node} has returned an outdated or unwritten version: {read}"
        return None


class Run:
    """Three nodes and their clients."""

    def __init__(self, cluster: Cluster, network: NamespaceNetwork) -> None:
        self.cluster, self.network, self.history = cluster, network, History()
        self.counts: Counter[str] = Counter()
        self._numbers = itertools.count()

    def spawn(self, node: int) -> None:
        host = self.network.hosts(node)[0]
        self.history.starts.append((node, time.monotonic_ns()))
        self.cluster.spawn(node, "--edge", f"{host}:{EDGE_PORT}", "--admin", f"{host}:9001")

    def send(
        self, node: int, method: str, key: str, body: bytes | None = None, **headers: str
    ) -> Reply:
        """Send a request. The status is 0 if it was not sent, and -1 without a response."""
        address = Address(self.network.hosts(node)[0], EDGE_PORT)
        connection = http.client.HTTPConnection(address.host, address.port, timeout=TIMEOUT_S)
        status = 0
        try:
            connection.connect()
            status = -1
            headers["Authorization"] = f"Bearer {TOKEN}"
            connection.request(method, f"/cache/{key}", body, headers)
            response = connection.getresponse()
            lines = {name.lower(): value for name, value in response.getheaders()}
            return response.status, lines, response.read()
        except OSError, http.client.HTTPException:
            return status, {}, b""
        finally:
            connection.close()

    def read(self, node: int, key: str) -> Operation | None:
        start = time.monotonic_ns()
        status, _, body = self.send(node, "GET", key)
        self.counts[f"GET {status}"] += 1
        assert status in (-1, 0, 200, 404, 503), (status, body)
        if status not in (200, 404):
            return None
        value = body.partition(b" ")[0].decode() if status == 200 else ""
        assert status == 404 or body == _make_body(value), f"wrong bytes for {key}"
        return Operation(key, "read", start, time.monotonic_ns(), result=value)

    def write(self, node: int, key: str, rng: random.Random, expected: str) -> None:
        """Send a PUT or DELETE. Some require the object to have the value `expected`."""
        value = f"v{next(self._numbers)}" if rng.random() < 0.8 else ""
        is_conditional = rng.random() < 0.5 and bool(value or expected)
        headers = {}
        if is_conditional:
            etag = format_etag(hashlib.sha256(_make_body(expected)).digest()).decode()
            headers = {"If-Match": etag} if expected else {"If-None-Match": "*"}
        kind = "cas" if is_conditional else "put" if value else "delete"
        write = Operation(key, kind, time.monotonic_ns(), value=value, expected=expected)
        method, body = ("PUT", _make_body(value)) if value else ("DELETE", None)
        status, lines, text = self.send(node, method, key, body, **headers)
        self.counts[f"{method} {status}"] += 1
        assert status in (-1, 0, 201, 204, 404, 412, 503), (status, text)
        if status == 0 or text.startswith(b"Nothing was changed"):
            return
        if status not in (-1, 503):
            write.end, write.result = time.monotonic_ns(), "ok" if status < 300 else "failed"
        self.history.writes.append(write)
        if write.result == "ok":
            pending = lines.get("neurocache-pending-nodes", "")
            self.history.confirmed += [(n, write) for n in NODES if str(n) not in pending]

    def wait_until_recovered(self, keys: Sequence[str]) -> None:
        """Wait until all nodes confirm a write, and each object has two copies again."""

        def is_confirmed() -> bool:
            status, lines, _ = self.send(1, "PUT", "barrier", b"")
            return status in (201, 204) and "neurocache-pending-nodes" not in lines

        def has_copies(key: str) -> bool:
            replies = [self.send(node, "HEAD", key) for node in NODES]
            hits = sum("; hit" in lines.get("cache-status", "") for _, lines, _ in replies)
            return hits >= 2 or all(status == 404 for status, _, _ in replies)

        wait_until(is_confirmed, "all nodes confirm a write", poll_s=SLOW_POLL_S)
        wait_until(
            lambda: all(map(has_copies, keys)), "two copies of each object", poll_s=SLOW_POLL_S
        )


def _make_body(value: str) -> bytes:
    size = 300_000 if value.endswith("7") else 100
    return f"{value} ".encode() + random.Random(value).randbytes(size)


@contextlib.contextmanager
def kill(run: Run, node: int) -> Iterator[None]:
    run.cluster.kill(node)
    yield
    run.spawn(node)


@contextlib.contextmanager
def lose_disk(run: Run, node: int) -> Iterator[None]:
    with kill(run, node):
        shutil.rmtree(run.cluster.directory / str(node) / "data")
        yield


@contextlib.contextmanager
def pause(run: Run, node: int) -> Iterator[None]:
    run.cluster.nodes[node].signal(signal.SIGSTOP)
    yield
    run.cluster.nodes[node].signal(signal.SIGCONT)


@contextlib.contextmanager
def partition(run: Run, node: int) -> Iterator[None]:
    """Cut a node off from the other nodes and from etcd, but not from its clients."""
    for other in set(NODES) - {node}:
        run.network.block(node, other)
        run.network.block(other, node)
    run.network.block_servers(node)
    yield
    run.network.heal()


Fault = Callable[[Run, int], contextlib.AbstractContextManager[None]]
FAULTS: tuple[Fault, ...] = (kill, pause, partition, lose_disk)


def run_round(run: Run, fault: Fault, rng: random.Random, fault_s: float) -> None:
    """Inject one fault under load, and check the history. Raises `AssertionError`."""
    run.history, done = History(), threading.Event()
    prefix = rng.getrandbits(32)
    keys = [f"{prefix}-{number}" for number in range(KEY_COUNT)]
    idle_keys = [f"{prefix}-idle-{number}" for number in range(KEY_COUNT * 2)]
    for key in idle_keys:  # Nothing overwrites these, so only their copies preserve them.
        run.write(rng.choice(NODES), key, rng, "")

    def act(node: int, is_writer: bool, own_rng: random.Random) -> None:
        while not done.wait(PAUSE_S):
            key = own_rng.choice(keys)
            if (read := run.read(node, key)) is not None:
                run.history.reads.append((node, read))
            if is_writer:
                run.write(node, key, own_rng, read.result if read else "")

    def wait_for_reads() -> None:
        wanted = len(run.history.reads) + CALM_READ_COUNT
        wait_until(
            lambda: len(run.history.reads) >= wanted or any(each.done() for each in clients),
            f"{CALM_READ_COUNT} more reads",
        )

    roles = [(node, role) for node in NODES for role in [False] + [True] * WRITERS_PER_NODE]
    with ThreadPoolExecutor(len(roles)) as threads:
        clients = [threads.submit(act, *role, random.Random(rng.random())) for role in roles]
        try:
            wait_for_reads()
            with fault(run, rng.choice(NODES)):
                done.wait(fault_s)
            run.wait_until_recovered([])
            wait_for_reads()
        finally:
            done.set()
    for client in clients:
        client.result()
    run.wait_until_recovered(keys + idle_keys)
    final = [run.read(node, key) for key in keys + idle_keys for node in NODES]
    outdated = run.history.find_outdated_read()
    assert outdated is None, outdated
    history = [*run.history.writes, *filter(None, final)]
    run.counts["unknown outcomes"] += sum(each.end == UNKNOWN_END for each in history)
    wrong_key = find_violation(history)
    assert wrong_key is None, [each for each in history if each.key == wrong_key]


def soak(
    directory: Path,
    control_plane: str,
    *,
    seed: int,
    seconds: float,
    fault_s: float,
    program: Sequence[str] = SOURCES,
) -> Counter[str]:
    """Run every fault at least once, and return the counts of the responses.

    Raises:
        NotPermitted: Network namespaces are not available.
        AssertionError: A guarantee was violated.
    """
    network, rng = NamespaceNetwork(), random.Random(seed)
    asyncio.run(network.start(NODES, is_udp=False))
    with contextlib.ExitStack() as stack:
        stack.callback(lambda: asyncio.run(network.close()))
        etcd = enter_etcd(stack, directory, control_plane, host=network.clients_address)
        (token := directory / "token").touch(mode=0o600)
        token.write_text(TOKEN)
        args = ("--insecure", "--token-file", str(token))
        cluster = Cluster(
            directory, *args, network=network, etcd=etcd, memory="256MiB", program=program
        )
        run = Run(stack.enter_context(cluster), network)
        for node in NODES:
            run.spawn(node)
        # A node that has not registered yet is not listed as pending.
        wait_until(lambda: all(run.send(n, "PUT", "first", b"")[0] == 204 for n in NODES), "start")
        cluster.wait_until_ready()
        until_s = time.monotonic() + seconds
        for count, fault in enumerate(itertools.cycle(FAULTS)):
            if count >= len(FAULTS) and time.monotonic() >= until_s:
                break
            run_round(run, fault, rng, fault_s * rng.uniform(0.2, 1))
            errors = [
                e for node in run.cluster.nodes.values() for e in node.log() if "exception" in e
            ]
            assert errors == [], errors
        return run.counts


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.objects", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--fault-seconds", type=float, default=30.0, help="the longest fault")
    parser.add_argument("--control-plane", choices=("raft", "etcd"), default="raft")
    parser.add_argument("--program", type=Path, help="a single binary instead of the sources")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="neurocache-objects-"))
    print(f"seed {args.seed}: running in {directory}, which is kept after a failure", flush=True)
    counts = soak(
        directory,
        args.control_plane,
        seed=args.seed,
        seconds=60 * args.minutes,
        fault_s=args.fault_seconds,
        program=[str(args.program.resolve())] if args.program else SOURCES,
    )
    shutil.rmtree(directory)
    print("PASS:", ", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    return 0


if __name__ == "__main__":
    sys.exit(main())

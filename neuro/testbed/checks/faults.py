"""Fault injection checks: run client traffic during a fault, then verify what the clients observed.

During each check, five clients read and write a few keys, one client writes sequence numbers and
records which were acknowledged, and one requests cached objects from every live edge. After the
fault is healed, all members must have the same state, the history must be linearizable, no
acknowledged write may be missing, and no HTTP request may have failed.
"""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import itertools
import random
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError, CompareFailed, KeyNotFound
from neuro.testbed.checks.http_cache import BODY_BYTES, HOST
from neuro.testbed.checks.runner import Check, Run, require
from neuro.testbed.demo_origin import make_body
from neuro.testbed.http_client import fetch, fetch_until_hit
from neuro.testbed.linearizability import UNKNOWN_END, Operation, find_violation

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

CLIENT_COUNT: Final = 5
PAUSE_S_MAX: Final = 0.1
STEADY_STATE_S: Final = 1.0
SETTLE_S: Final = 60.0
_POLL_S: Final = 0.05
_HTTP_OK: Final = 200
KEYS = ("a", "b", "c")
OPERATIONS_PER_KEY_MAX = 400
"""Limit that keeps the linearizability search within 1 to 2 s. Its cost grows with concurrency."""


@dataclass
class Traffic:
    """The operations and results that clients recorded during one fault."""

    history: History
    acknowledged: list[int] = field(default_factory=list)
    ack_times_s: list[float] = field(default_factory=list)
    edge_count: int = 0
    edge_failures: list[str] = field(default_factory=list)
    dead: set[int] = field(default_factory=set)
    """IDs of the nodes that are currently down. They receive no HTTP requests."""


async def under_traffic(
    run: Run, name: str, inject_fault: Callable[[Traffic], Awaitable[str]]
) -> tuple[Traffic, str]:
    """Inject a fault while clients are running, heal it, and verify the clients' results.

    Returns:
        The recorded traffic, and the description of the fault that `inject_fault` returned.

    Raises:
        CheckFailed, HistoryImpossible: The cluster violated one of its guarantees.
    """
    prefix = f"{run.tag}/{name}/"
    traffic = Traffic(History(run.seed, prefix=prefix, pause_s_max=PAUSE_S_MAX))
    stop = asyncio.Event()
    clients = [run.cluster.client() for _ in range(CLIENT_COUNT)]
    paths = await _cache_objects(run)
    workers = [
        *(asyncio.create_task(traffic.history.run_client(c, n)) for n, c in enumerate(clients)),
        asyncio.create_task(_write_sequence(run, prefix, traffic, stop)),
        asyncio.create_task(_browse(run, paths, traffic, stop)),
    ]
    try:
        await asyncio.sleep(STEADY_STATE_S)
        description = await inject_fault(traffic)
        await asyncio.to_thread(run.cluster.heal)
        traffic.dead.clear()
        await asyncio.sleep(STEADY_STATE_S)
    finally:
        stop.set()
        traffic.history.stop()
        await asyncio.gather(*workers, return_exceptions=True)
        for client in clients:
            await client.close()
    await wait_until_caught_up(run)
    await _verify(run, prefix, traffic)
    return traffic, description


async def _verify(run: Run, prefix: str, traffic: Traffic) -> None:
    async with run.cluster.client(timeout_ms=15_000) as client:
        found = {item["key"]: item["value"].decode() async for item in client.scan(prefix)}
    traffic.history.record_final_values(found)
    await asyncio.to_thread(traffic.history.check)
    missing = [n for n in traffic.acknowledged if f"{prefix}count/{n:06d}" not in found]
    require(not missing, f"acknowledged writes were lost: {missing[:10]}")
    require(traffic.acknowledged, "no write was acknowledged during the check")
    failures = traffic.edge_failures
    require(not failures, f"{len(failures)} HTTP requests failed: {failures[:3]}")


def format_summary(traffic: Traffic, description: str) -> str:
    """Format the one-line summary of a fault check that passed."""
    done = sum(op.end != UNKNOWN_END for op in traffic.history.operations)
    gaps = [b - a for a, b in itertools.pairwise(traffic.ack_times_s)]
    return (
        f"{description}; {done} operations linearizable, all {len(traffic.acknowledged)} "
        "acknowledged "
        f"writes present, longest write stall {max(gaps, default=0.0):.1f} s, "
        f"{traffic.edge_count} HTTP requests without a failure"
    )


async def wait_until_caught_up(run: Run) -> None:
    """Wait until all members have the same applied index, and compare their state hashes.

    Raises:
        CheckFailed: The hashes differ, or the members did not catch up within `SETTLE_S`.
    """
    until_s, rows = time.monotonic() + SETTLE_S, []
    while time.monotonic() < until_s:
        documents = [await asyncio.to_thread(run.cluster.status, node) for node in run.node_ids]
        rows = [document["store"] for document in documents if document and document["store"]]
        is_caught_up = len({row["applied_index"] for row in rows}) == 1
        if len(rows) == len(run.node_ids) and is_caught_up:
            hashes = {row["state_hash"] for row in rows}
            require(len(hashes) == 1, f"the members' state hashes differ: {hashes}")
            return
        await asyncio.sleep(_POLL_S)
    require(
        rows == [],
        f"members not caught up after {SETTLE_S:.0f} s; applied indexes: "
        f"{[r['applied_index'] for r in rows]}",
    )


async def _write_sequence(run: Run, prefix: str, traffic: Traffic, stop: asyncio.Event) -> None:
    """Write keys with increasing numbers until stopped, and record the acknowledged ones."""
    async with run.cluster.client(timeout_ms=4_000) as client:
        for number in itertools.count():
            if stop.is_set():
                return
            with contextlib.suppress(ClientError):
                await client.put(f"{prefix}count/{number:06d}", b"1")
                traffic.acknowledged.append(number)
                traffic.ack_times_s.append(time.monotonic())
            await asyncio.sleep(0)


async def _cache_objects(run: Run) -> dict[str, bytes]:
    """Cache a few objects on every node, and return their expected bodies by path."""
    if not run.cluster.state.origin_port:
        return {}
    bodies = {}
    for number in range(4):
        path = f"/{run.tag}/hot/{number}"
        bodies[f"{path}?bytes={BODY_BYTES}"] = make_body(path, BODY_BYTES)
    for node in run.node_ids:
        for path in bodies:
            await asyncio.to_thread(fetch_until_hit, run.edge(node), path, headers=HOST)
    return bodies


async def _browse(
    run: Run, bodies: dict[str, bytes], traffic: Traffic, stop: asyncio.Event
) -> None:
    """Request cached objects from live nodes in turn. KV store faults must not affect them."""
    for (path, body), node in itertools.cycle(itertools.product(bodies.items(), run.node_ids)):
        if stop.is_set():
            return
        if node not in traffic.dead:
            failure = ""
            try:
                response = await asyncio.to_thread(fetch, run.edge(node), path, headers=HOST)
                if (response.status, response.body) != (_HTTP_OK, body):
                    failure = f"node {node}: {response.status}, {len(response.body)} bytes"
            except (OSError, http.client.HTTPException) as error:
                failure = f"node {node}: {type(error).__name__}"
            if node in traffic.dead:
                continue  # The node was taken down during the request.
            traffic.edge_count += 1
            if failure:
                traffic.edge_failures.append(failure)
        await asyncio.sleep(0.005)


async def wait_for_leader(run: Run, *, other_than: int = 0) -> tuple[int, float]:
    """Wait for a leader other than node `other_than`, and return its ID and the seconds waited."""
    started_s = time.monotonic()
    while time.monotonic() - started_s < SETTLE_S:
        leader = await asyncio.to_thread(run.cluster.find_leader)
        if leader and leader != other_than:
            return leader, time.monotonic() - started_s
        await asyncio.sleep(_POLL_S)
    require(other_than < 0, f"no new leader was elected within {SETTLE_S:.0f} s")
    return 0, SETTLE_S


async def _take_down(run: Run, traffic: Traffic, how: str) -> str:
    """Apply the fault `how` to the leader, wait for a new leader, and let it run briefly."""
    leader, _ = await wait_for_leader(run)
    if how != "partition":
        traffic.dead.add(leader)
    await asyncio.to_thread(getattr(run.cluster, how), leader)
    new_leader, took_s = await wait_for_leader(run, other_than=leader)
    await asyncio.sleep(STEADY_STATE_S)
    return f"node {leader} down, node {new_leader} elected after {took_s:.1f} s"


async def kill_leader(run: Run) -> str:
    """Check that the cluster keeps its guarantees when the leader is killed with SIGKILL."""
    run.require_fault_tolerance()
    return format_summary(*await under_traffic(run, "kill", lambda t: _take_down(run, t, "kill")))


async def pause_leader(run: Run) -> str:
    """Check that the cluster keeps its guarantees when the leader is paused with SIGSTOP.

    The paused node still considers itself the leader when it resumes.
    """
    run.require_fault_tolerance()
    return format_summary(*await under_traffic(run, "pause", lambda t: _take_down(run, t, "pause")))


async def partition_leader(run: Run) -> str:
    """Check that partitioning the leader from its peers loses no data and fails no HTTP request."""
    run.require_fault_tolerance()
    run.require_faults()
    return format_summary(
        *await under_traffic(run, "part", lambda t: _take_down(run, t, "partition"))
    )


async def restart_each(run: Run) -> str:
    """Check that the cluster keeps its guarantees during a rolling restart."""
    run.require_fault_tolerance()

    async def inject_fault(traffic: Traffic) -> str:
        for node in run.node_ids:
            traffic.dead.add(node)
            await asyncio.to_thread(run.cluster.stop_node, node)
            await asyncio.to_thread(run.cluster.spawn_node, node)
            await asyncio.to_thread(run.cluster.wait_until_ready, node)
            traffic.dead.discard(node)
        return f"{len(run.node_ids)} nodes restarted one at a time"

    return format_summary(*await under_traffic(run, "restart", inject_fault))


CHECKS: Final = (
    Check("fault: kill -9 of the leader", kill_leader, is_fault=True),
    Check("fault: pause of the leader", pause_leader, is_fault=True),
    Check("fault: partition of the leader", partition_leader, is_fault=True),
    Check("rolling restart", restart_each, is_fault=True),
)


# -- Clients that read and write a few keys during faults and record a history of operations.


class HistoryImpossible(NeuroCacheError):
    """The client history of `key` is not linearizable."""

    code = "not_linearizable"
    key: str = ""


class History:
    """The KV operations of all test clients, timed with this process's monotonic clock in ns."""

    def __init__(self, seed: int, *, prefix: str = "", pause_s_max: float = 0.02) -> None:
        self.prefix = prefix
        self._pause_s_max = pause_s_max
        self.operations: list[Operation] = []
        self.unknown_count = 0
        self._values = itertools.count(1)
        self._seed = seed
        self._operation_counts = dict.fromkeys(KEYS, 0)
        self._stop = asyncio.Event()

    def stop(self) -> None:
        """Make the client loops exit after their current operation."""
        self._stop.set()

    async def run_client(self, client: Client, number: int) -> None:
        """Run random puts, reads and compare-and-sets through `client`, and record them.

        Runs until `stop` is called or a key reaches `OPERATIONS_PER_KEY_MAX`. `number` identifies
        the client and seeds its random generator.
        """
        rng = random.Random(f"{self._seed}-{number}")
        last = dict.fromkeys(KEYS, "")
        while not self._stop.is_set():
            key = rng.choice(KEYS)
            kind = rng.choice(("read", "read", "put", "cas"))
            if self._operation_counts[key] >= OPERATIONS_PER_KEY_MAX:
                return
            self._operation_counts[key] += 1
            value = "" if kind == "read" else str(next(self._values))
            if kind == "cas" and not last[key]:
                kind = "put"
            expected = last[key] if kind == "cas" else ""
            name = self.prefix + key
            operation = Operation(name, kind, time.monotonic_ns(), value=value, expected=expected)
            self.operations.append(operation)
            await self._perform(client, operation)
            if operation.kind == "read" and operation.result:
                last[key] = operation.result
            await asyncio.sleep(rng.uniform(0.0, self._pause_s_max))

    async def _perform(self, client: Client, operation: Operation) -> None:
        value, expected = operation.value.encode(), operation.expected.encode()
        try:
            if operation.kind == "read":
                operation.result = (await client.get(operation.key))["value"].decode()
            elif operation.kind == "put":
                await client.put(operation.key, value)
            else:
                await client.cas(operation.key, value, expected=expected)
                operation.result = "ok"
        except KeyNotFound:
            operation.result = ""
        except CompareFailed:
            operation.result = "differs"
        except ClientError as error:
            if error.is_certain and operation.kind != "read":
                self.operations.remove(operation)
            self.unknown_count += 1
            return
        operation.end = time.monotonic_ns()

    def record_final_values(self, values: Mapping[str, str]) -> None:
        """Record the final value of each key as one additional read operation."""
        now = time.monotonic_ns()
        for key in KEYS:
            name = self.prefix + key
            found = values.get(name, "")
            self.operations.append(Operation(name, "read", now, now, result=found))

    def check(self) -> None:
        """Verify that the recorded history is linearizable.

        Raises:
            HistoryImpossible: No sequential order of the operations on some key explains their
                results.
        """
        key = find_violation(self.operations)
        if key is not None:
            key_operations = [op for op in self.operations if op.key == key]
            raise HistoryImpossible(
                f"seed {self._seed}: the history of `{key}` is not linearizable: {key_operations}",
                key=key,
            )

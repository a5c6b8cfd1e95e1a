"""Checks of the replicated KV store's operations, through every node.

All keys use a prefix that is unique to the run, and are deleted at the end. Each check returns a
one-line summary, or raises `CheckFailed`.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from neuro.kvstore.client_protocol.errors import CompareFailed, KeyNotFound
from neuro.testbed.checks.runner import Check, Run, require
from neuro.util.deadlines import scale_deadline

LEASE_MS: Final = scale_deadline(1_000)
WATCH_CHANGES: Final = 12
_TIMEOUT_S: Final = scale_deadline(20.0)
_POLL_S: Final = 0.05


async def one_leader(run: Run) -> str:
    """Check that all members respond and agree on the leader."""
    documents = {node: run.cluster.status(node) for node in run.node_ids}
    unresponsive = [node for node, document in documents.items() if document is None]
    require(not unresponsive, f"no response from {unresponsive}; the checks need all nodes")
    stores = [
        document["store"] for document in documents.values() if document and document["store"]
    ]
    require(len(stores) == len(documents), "a node has no KV store")
    leaders = {store["leader"] for store in stores}
    terms = {store["term"] for store in stores}
    require(
        len(leaders) == 1 and 0 not in leaders,
        f"expected one leader, got {leaders} in terms {terms}",
    )
    return f"node {leaders.pop()} is the leader in term {max(terms)}"


async def put_and_get(run: Run) -> str:
    """Check that a write through any node is readable through every node, and that deletes work."""
    count = 0
    for writer in run.node_ids:
        key, value = f"{run.tag}/put/{writer}", f"from {writer}".encode()
        async with run.cluster.client(writer) as client:
            await client.put(key, value)
        for reader in run.node_ids:
            async with run.cluster.client(reader) as client:
                found = (await client.get(key))["value"]
                require(
                    found == value,
                    f"wrote through node {writer}, but node {reader} returned {found!r}",
                )
                count += 1
    async with run.cluster.client() as client:
        deleted = await client.delete(f"{run.tag}/put/", prefix=True)
        require(
            deleted == len(run.node_ids), f"deleted {deleted} keys, expected {len(run.node_ids)}"
        )
        with contextlib.suppress(KeyNotFound):
            found = await client.get(f"{run.tag}/put/{run.node_ids[0]}")
            require(False, f"a deleted key still has the value {found['value']!r}")
    return f"{count} reads returned values written through other nodes; deleted keys are gone"


async def compare_and_set(run: Run) -> str:
    """Check that exactly one of several concurrent compare-and-sets on a key succeeds."""
    key, count = f"{run.tag}/lock", 4 * len(run.node_ids)

    async def grab(number: int) -> bool:
        async with run.cluster.client(run.node_ids[number % len(run.node_ids)]) as client:
            try:
                await client.cas(key, str(number).encode(), expected_revision=0)
            except CompareFailed:
                return False
            return True

    winners = [n for n, won in enumerate(await asyncio.gather(*map(grab, range(count)))) if won]
    async with run.cluster.client() as client:
        value = (await client.get(key))["value"].decode()
    require(
        len(winners) == 1 and value == str(winners[0]),
        f"expected one winner whose value is stored, got winners {winners} and value {value}",
    )
    return f"exactly one of {count} clients succeeded"


async def transaction(run: Run) -> str:
    """Check that a transaction runs its success or failure branch according to its comparison."""
    left, right = f"{run.tag}/txn/left", f"{run.tag}/txn/right"
    async with run.cluster.client() as client:
        await client.put(left, b"7")
        for expected, wanted in ((b"7", True), (b"0", False)):
            response = await client.txn(
                [{"key": left, "field": "value", "relation": "=", "operand": expected}],
                [{"op": "put", "key": right, "value": b"yes"}],
                [{"op": "put", "key": right, "value": b"no"}],
            )
            found = (await client.get(right))["value"]
            fits = response["succeeded"] is wanted and found == (b"yes" if wanted else b"no")
            require(fits, f"comparison {wanted}: succeeded {response['succeeded']}, {found!r}")
    return "success and failure branches both work"


async def watch(run: Run) -> str:
    """Check that a watcher on each node receives every change exactly once and in order."""
    prefix = f"{run.tag}/watch/"
    async with run.cluster.client() as client:
        first = int((await client.put(f"{prefix}0", b"0"))["revision"])

        async def follow(node: int) -> list[str]:
            seen: list[str] = []
            async with run.cluster.client(node) as watcher:
                async for change in watcher.watch(prefix, prefix=True, from_revision=first):
                    seen.append(change["key"].rpartition("/")[2])
                    if len(seen) > WATCH_CHANGES:
                        break
            return seen

        watchers = [asyncio.create_task(follow(node)) for node in run.node_ids]
        for number in range(1, WATCH_CHANGES + 1):
            await client.put(f"{prefix}{number}", b"x")
        async with asyncio.timeout(_TIMEOUT_S):
            seen = await asyncio.gather(*watchers)
    wanted = [str(number) for number in range(WATCH_CHANGES + 1)]
    require(all(each == wanted for each in seen), f"watchers received unexpected events: {seen}")
    return f"{WATCH_CHANGES + 1} changes, {len(seen)} watchers, none missed or duplicated"


async def lease(run: Run) -> str:
    """Check that a leased key is readable at first and is deleted when its lease expires."""
    key = f"{run.tag}/leased"
    async with run.cluster.client() as client:
        granted = await client.write("lease_grant", ttl_ms=LEASE_MS)
        await client.put(key, b"here", lease=granted["lease"])
        await client.get(key)
        async with asyncio.timeout(_TIMEOUT_S):
            while True:
                try:
                    await client.get(key)
                except KeyNotFound:
                    break
                await asyncio.sleep(_POLL_S)
    return f"the key expired with its {LEASE_MS} ms lease"


async def clean(run: Run) -> str:
    """Delete all keys that this run's checks have written."""
    async with run.cluster.client() as client:
        with contextlib.suppress(KeyNotFound):
            await client.delete(f"{run.tag}/", prefix=True)
    return "all test keys were removed from the KV store"


CHECKS: Final = (
    Check("one leader", one_leader, is_prerequisite=True),
    Check("store: put, get, delete", put_and_get),
    Check("store: compare and set", compare_and_set),
    Check("store: transaction", transaction),
    Check("store: watch", watch),
    Check("store: lease", lease),
)
CLEAN: Final = Check("store: clean up", clean)

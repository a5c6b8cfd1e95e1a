"""Tests of client failover when a member hangs, and of watches with large backlogs."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from neuro.kvstore.client import client
from neuro.kvstore.client.client import Client
from neuro.kvstore.client.retry import Attempts, MemberSilent, WatchCursor
from neuro.kvstore.client_protocol.errors import (
    ClusterUnreachable,
    NotLeader,
    OutcomeUnknown,
    RequestTimeout,
)
from neuro.kvstore.server import streams as api_stream
from neuro.kvstore.server.streams import make_events
from neuro.kvstore.state_machine import KvStateMachine, Op, make_payload
from neuro.util.units import Address
from tests.kvstore.server.api_harness import make_client, serve

WAIT_S = 30.0


@pytest.fixture
def frozen() -> Iterator[str]:
    """An endpoint that accepts connections but never responds, like a stopped process."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


async def test_final_timeout_does_not_hide_the_earlier_error() -> None:
    rejections = [ClusterUnreachable("its certificate is wrong", remote_code="node_untrusted")]

    class Slow(Client):
        async def _connect(self, _endpoint: Address) -> Any:
            if rejections:
                raise rejections.pop()
            await asyncio.Event().wait()

    async with Slow(["127.0.0.1:1"], timeout_ms=100) as pending:
        with pytest.raises(ClusterUnreachable, match="its certificate is wrong"):
            await pending.get("k")


def test_silent_member_gets_a_share_of_the_timeout_and_no_retry() -> None:
    first, second, third = (Address("h", port) for port in (1, 2, 3))
    attempts = Attempts([first, second, third], 0, is_repeatable=True)
    assert attempts.attempt_timeout_s(6.0) == 2.0
    assert attempts.may_retry(MemberSilent("silent"))
    assert attempts.attempt_timeout_s(4.0) == 2.0
    requested = []
    for _ in range(4):
        requested.append(attempts.endpoint)
        # A leader hint that names the silent member does not cause a retry there.
        leader = {"node": 1, "address": str(first)}
        assert attempts.may_retry(
            NotLeader("", remote_code="not_leader", details={"leader": leader})
        )
    assert set(requested) == {second, third}


@pytest.mark.slow
async def test_a_client_passes_over_a_silent_member(frozen: str) -> None:
    async with serve() as cluster:
        async with Client([frozen, *cluster.endpoints], timeout_ms=2_000) as client:
            await asyncio.gather(*(client.put(f"k{number}", b"v") for number in range(5)))
            assert (await client.get("k1"))["value"] == b"v"
        async with Client([frozen, *cluster.endpoints], timeout_ms=2_000) as client:
            await client.call("put", key="k", value=b"w")
        async with Client([frozen, *cluster.endpoints], timeout_ms=2_000) as client:
            watch = client.watch("k", from_revision=1)
            assert (await asyncio.wait_for(anext(watch), WAIT_S))["value"] == b"w"
            await watch.aclose()  # type: ignore[attr-defined]


async def test_only_silent_members_are_a_timeout_without_effect(frozen: str) -> None:
    async with Client([frozen], timeout_ms=200) as client:
        for call in (client.put("k", b""), client.get("k"), client.call("put", key="k", value=b"")):
            with pytest.raises(RequestTimeout, match="is unresponsive"):
                await call


@pytest.mark.slow
async def test_a_member_that_hangs_later_costs_a_write_of_a_session_only_time() -> None:
    async with serve(2) as cluster, Client(cluster.endpoints, timeout_ms=1_000) as client:
        await client.put("k", b"0")
        cluster.group.replicas[0].gate.clear()
        assert (await client.put("k", b"1"))["version"] == 2
        client._preferred = 0
        with pytest.raises(OutcomeUnknown, match="did not respond"):
            await client.call("put", key="k", value=b"2")
        assert not [1 for replica in cluster.group.replicas[1:] if len(replica.proposals) > 1]
        cluster.group.replicas[0].gate.set()


async def test_a_watch_leaves_a_member_that_has_fallen_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(client, "WATCH_SILENCE_S", 0.3)
    async with serve(2) as cluster, make_client(cluster.endpoints) as writer:
        await writer.put("k", b"0")
        watch = writer.watch("k", from_revision=1)
        assert (await anext(watch))["revision"] == 1
        # The first member stops applying and sending changes.
        cluster.servers[0].streams.close()
        await writer.put("k", b"1")
        assert (await asyncio.wait_for(anext(watch), WAIT_S))["revision"] == 2
        await watch.aclose()  # type: ignore[attr-defined]


async def test_unstarted_watch_fails_when_no_member_is_reachable() -> None:
    async with make_client(["127.0.0.1:1"]) as client:
        with pytest.raises(ClusterUnreachable):
            await asyncio.wait_for(anext(client.watch("k")), WAIT_S)


async def test_a_watch_gets_much_data_in_frames_that_fit() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        for number in range(13):
            await client.put(f"big/{number}", bytes(1 << 20))
        watch = client.watch("big/", prefix=True, from_revision=1, previous=True)
        seen = [(await asyncio.wait_for(anext(watch), WAIT_S))["revision"] for _ in range(13)]
        assert seen == list(range(1, 14))
        await watch.aclose()  # type: ignore[attr-defined]


async def test_a_busy_store_does_not_keep_a_narrow_watch_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(api_stream, "PROGRESS_S", 0.1)
    async with serve() as cluster, make_client(cluster.endpoints) as writer:
        events = cluster.servers[0].streams.handlers["watch"]({"key": "k", "from_revision": 1})

        async def write() -> None:
            while True:
                await writer.put("other", b"")

        writing = asyncio.create_task(write())
        assert (await anext(events))["event"] == "start"
        for _ in range(2):
            assert (await asyncio.wait_for(anext(events), WAIT_S))["event"] == "progress"
        writing.cancel()


def make_large_history() -> list[dict[str, Any]]:
    """Revision 1 is small, revision 2 has more than fits an event, revision 3 is small."""
    machine = KvStateMachine()
    puts = [["put", f"k{number}", bytes(1 << 20), 0] for number in range(4)]
    for index, payload in enumerate(
        (
            make_payload(Op.PUT, "k", b"", 0),
            make_payload(Op.TXN, [], puts, []),
            make_payload(Op.PUT, "k", b"", 0),
        ),
        1,
    ):
        assert machine.apply(index, 1, payload).is_ok
    batch = machine.watch("k", is_prefix=True, next_revision=1).read_batch(100)
    assert batch is not None
    return list(make_events(batch, with_previous=False))


def test_a_revision_that_is_too_large_for_a_frame_comes_in_parts() -> None:
    events = make_large_history()
    assert len(events) > 2
    assert all(len(json.dumps(event, default=str)) < 16 << 20 for event in events)
    assert [event["revision"] for event in events] == [1, 1, 1, 3]


@pytest.mark.parametrize("lost_after", range(5))
def test_watch_resumed_within_a_revision_delivers_each_change_once(lost_after: int) -> None:
    events = make_large_history()
    place = WatchCursor(1)
    seen = [change["key"] for event in events[:lost_after] for change in place.advance(event)]
    place.resume()
    # The next member restarts at the revision that was only partly delivered.
    changes = [change for event in events for change in event["changes"]]
    again = [change for change in changes if change["revision"] >= place.next_revision]
    for change in again:
        is_last = change["key"] in ("k", "k3")
        event = {"revision": change["revision"] - (not is_last), "changes": [change]}
        seen += [new["key"] for new in place.advance(event)]
    assert seen == ["k", "k0", "k1", "k2", "k3", "k"]

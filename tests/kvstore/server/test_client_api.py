"""Tests of the KV client API over sockets: protocol, server and asyncio client."""

from __future__ import annotations

import asyncio
import json
import socket
from pathlib import Path
from typing import Any

import pytest

from neuro.cluster.pki.ca import init_ca, issue_client, issue_node
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import (
    ClientError,
    ClusterUnreachable,
    Compacted,
    CompareFailed,
    InvalidKey,
    InvalidRequest,
    KeyNotFound,
    LeaseNotFound,
    NotLeader,
    OutcomeUnknown,
    RequestTimeout,
)
from neuro.kvstore.client_protocol.json_bytes import make_json_ready, parse_bytes
from neuro.kvstore.mtls.certificates import make_client_context, make_server_context
from neuro.kvstore.replica.interfaces import Alarm, AlarmKind, StateCorrupt
from neuro.kvstore.replica.interfaces import OutcomeUnknown as ReplicaOutcomeUnknown
from neuro.kvstore.server import streams as api_stream
from neuro.kvstore.server.server import ClientApi
from neuro.kvstore.state_machine import Op, make_payload
from neuro.raft import Busy
from neuro.raft import NotLeader as RaftNotLeader
from tests.kvstore.driver.memory_replica import MemoryCluster
from tests.kvstore.server.api_harness import make_client, serve
from tests.support.lifecycle import exit_service

WAIT_S = 30.0
SHORT_MS = 900
"""Timeout that expires between two attempts (at 620 ms and 1,120 ms), not during one."""


def send_raw_requests(endpoint: str, *requests: dict[str, Any]) -> list[dict[str, Any]]:
    """Send requests using only a socket, JSON and a length prefix, as any language could."""
    host, _, port = endpoint.rpartition(":")
    responses = []
    with socket.create_connection((host, int(port)), timeout=WAIT_S) as connection:
        stream = connection.makefile("rwb")
        for request in requests:
            payload = json.dumps(request).encode()
            stream.write(len(payload).to_bytes(4, "big") + payload)
            stream.flush()
            responses.append(json.loads(stream.read(int.from_bytes(stream.read(4), "big"))))
    return responses


async def test_raw_socket_client_can_use_the_api() -> None:
    async with serve() as cluster:
        put, got, raw, missing = await asyncio.to_thread(
            send_raw_requests,
            cluster.endpoints[0],
            {"id": 1, "op": "put", "key": "k", "value": "grüße"},
            {"id": 2, "op": "get", "key": "k"},
            {"id": 3, "op": "put", "key": "raw", "value_b64": "/wA="},
            {"id": 4, "op": "get", "key": "nothing"},
        )
        assert put == {
            "id": 1, "ok": True, "revision": 1, "create_revision": 1, "mod_revision": 1,
            "version": 1, "lease": 0,
        }  # fmt: skip
        assert got["value"] == "grüße"
        assert raw["ok"] is True
        assert missing["error"] == {
            "code": "not_found", "message": "key not found", "certain": True,
        }  # fmt: skip
        (shown,) = await asyncio.to_thread(
            send_raw_requests, cluster.endpoints[0], {"id": 5, "op": "get", "key": "raw"}
        )
        assert shown["value_b64"] == "/wA="
        assert "value" not in shown


@pytest.mark.parametrize(
    ("request_", "code", "part"),
    [
        ({"op": "put", "key": "", "value": "v"}, "invalid_key", "must not be empty"),
        ({"op": "get", "key": "a\nb"}, "invalid_key", "control"),
        ({"op": "put", "key": "k"}, "invalid_request", "`value` is missing"),
        ({"op": "put", "key": "k", "value_b64": "%"}, "invalid_request", "base64"),
        ({"op": "put", "key": "k", "value": 7}, "invalid_request", "a string or bytes"),
        ({"op": "put", "key": "k", "value": "v", "lease": -1}, "invalid_request", "lease"),
        ({"op": "put", "key": "k", "value": "v", "lease": 9}, "lease_not_found", "lease"),
        ({"op": "nonsense"}, "invalid_request", "nonsense"),
        ({}, "invalid_request", "operation"),
        ({"op": "cas", "key": "k", "value": "v"}, "invalid_request", "expected"),
        ({"op": "scan", "limit": 0}, "invalid_request", "limit"),
        ({"op": "scan", "revision": 99}, "compacted", "does not exist yet"),
        ({"op": "txn", "then": [{"op": "x"}]}, "invalid_request", "transaction"),
        ({"op": "txn", "then": "x"}, "invalid_request", "list"),
        ({"op": "delete", "key": "k", "prefix": 1}, "invalid_request", "true or false"),
        ({"op": "member_change", "changes": [{"kind": "x"}]}, "invalid_request", "add_voter"),
        ({"op": "lease_show", "lease": 5}, "lease_not_found", "lease"),
        ({"op": "watch", "key": ""}, "invalid_key", "must not be empty"),
    ],
)
async def test_a_bad_request_is_rejected_with_its_code(
    request_: dict[str, Any], code: str, part: str
) -> None:
    async with serve() as cluster:
        (response,) = await asyncio.to_thread(
            send_raw_requests, cluster.endpoints[0], {"id": 7, **request_}
        )
        assert (response["id"], response["ok"]) == (7, False)
        assert response["error"]["code"] == code
        assert part in response["error"]["message"]
        assert response["error"]["certain"] is True
        assert cluster.group.replicas[0].machine.revision == 0


async def test_malformed_frame_gets_an_error_and_closes_the_connection() -> None:
    async with serve() as cluster:
        host, _, port = cluster.endpoints[0].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"\x00\x00\x00\x02{]")
        data = await asyncio.wait_for(reader.read(), WAIT_S)
        assert json.loads(data[4:])["error"]["code"] == "frame_malformed"
        writer.close()
        await writer.wait_closed()


async def test_put_get_delete_cas_and_txn_through_the_client() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("a", b"\xff\x00")
        assert (await client.get("a"))["value"] == b"\xff\x00"
        await client.cas("a", b"2", expected=b"\xff\x00")
        with pytest.raises(CompareFailed) as caught:
            await client.cas("a", b"3", expected_revision=1)
        assert caught.value.details["mod_revision"] == 2
        await client.cas("new", b"1", expected_revision=0)
        done = await client.txn(
            [{"key": "a", "operand": b"2"}],
            [{"op": "delete", "key": "a"}, {"op": "put", "key": "b", "value": b"4"}],
            [{"op": "get", "key": "a"}],
        )
        assert done["succeeded"] is True
        assert await client.delete("", prefix=True) == 2
        for call in (client.get("a"), client.delete("a")):
            with pytest.raises(KeyNotFound):
                await call


async def test_typed_errors_reach_the_caller() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        with pytest.raises(InvalidKey, match="control"):
            await client.put("\t", b"")
        with pytest.raises(LeaseNotFound):
            await client.put("k", b"", lease=12)
        with pytest.raises(InvalidRequest):
            await client.call("nonsense")


async def test_a_scan_gives_the_keys_of_one_moment_page_by_page() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        for number in range(10):
            await client.put(f"k{number}", b"old")
        seen: list[tuple[str, bytes]] = []
        async for item in client.scan("k", page_size=3):
            if not seen:
                await client.put("k9", b"new")
                await client.delete("k8")
            seen.append((item["key"], item["value"]))
        assert seen == [(f"k{number}", b"old") for number in range(10)]


async def test_reads_are_linearizable_by_default() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("k", b"1")
        replica = cluster.group.replicas[0]
        await client.get("k")
        assert replica.barrier_count == 1
        await client.get("k", local=True)
        assert replica.barrier_count == 1


async def test_write_with_lost_response_is_retried_and_applied_once() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        replica = cluster.group.replicas[0]
        await client.put("k", b"0")
        replica.fail_after = [ReplicaOutcomeUnknown("leadership was lost") for _ in range(3)]
        await client.cas("k", b"1", expected=b"0")
        assert replica.fail_after == []
        assert (await client.get("k"))["version"] == 2


async def test_a_write_without_session_is_not_repeated_when_it_may_have_happened() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        replica = cluster.group.replicas[0]
        replica.fail_after = [ReplicaOutcomeUnknown("leadership was lost")]
        with pytest.raises(OutcomeUnknown):
            await client.call("put", key="k", value=b"1")
        assert len(replica.proposals) == 1


@pytest.mark.parametrize("error", [RaftNotLeader("election"), Busy("full"), StateCorrupt("bad")])
async def test_request_that_had_no_effect_is_retried(error: Exception) -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        cluster.group.replicas[0].fail_before = [error, error]
        await client.call("put", key="k", value=b"1")
        assert cluster.group.replicas[0].machine.revision == 1


async def test_an_election_is_waited_for_within_the_timeout() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        cluster.group.leader = 0
        waiting = asyncio.create_task(client.put("k", b"1"))
        while cluster.group.replicas[0].rejection_count < 3:
            await asyncio.sleep(0)
        cluster.group.leader = 1
        assert (await waiting)["revision"] == 1


@pytest.mark.slow
async def test_no_leader_within_the_timeout_is_a_timeout_and_certainly_no_effect() -> None:
    async with serve() as cluster, Client(cluster.endpoints, timeout_ms=SHORT_MS) as client:
        cluster.group.leader = 0
        with pytest.raises(RequestTimeout) as caught:
            await client.call("put", key="k", value=b"1")
        assert caught.value.is_certain
        with pytest.raises(RequestTimeout):
            await client.put("k", b"1")


@pytest.mark.slow
async def test_timeout_is_an_unknown_outcome_for_writes_only() -> None:
    async with serve() as cluster, Client(cluster.endpoints, timeout_ms=SHORT_MS) as client:
        await client.put("k", b"0")
        cluster.group.replicas[0].gate.clear()
        with pytest.raises(OutcomeUnknown):
            await client.put("k", b"1")
        with pytest.raises(RequestTimeout):
            await client.get("k")
        cluster.group.replicas[0].gate.set()


async def test_expired_session_is_reopened_if_unused() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("k", b"1")
        cluster.group.commit(make_payload(Op.SESSION_CLOSE, 2))
        await client.put("k", b"2")
        assert (await client.get("k"))["version"] == 2


async def test_a_session_forgotten_between_two_tries_is_an_unknown_outcome() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("k", b"1")
        replica = cluster.group.replicas[0]
        close = make_payload(Op.SESSION_CLOSE, 2)
        replica.fail_after = [ReplicaOutcomeUnknown("lost")]
        original = replica.propose

        async def propose(payload: bytes, **options: Any) -> Any:
            try:
                return await original(payload, **options)
            except ReplicaOutcomeUnknown:
                cluster.group.commit(close)
                raise

        replica.propose = propose  # type: ignore[method-assign]
        with pytest.raises(OutcomeUnknown):
            await client.put("k", b"2")


async def test_a_client_goes_to_another_member_when_one_is_gone() -> None:
    async with serve(2) as cluster, make_client(cluster.endpoints) as client:
        await client.put("k", b"1")
        await exit_service(cluster.servers[0])
        assert (await client.get("k"))["value"] == b"1"
        await client.put("k", b"2")


async def test_no_listener_raises_unreachable() -> None:
    async with serve() as cluster:
        await exit_service(cluster.servers[0])
        async with Client(cluster.endpoints, timeout_ms=SHORT_MS) as client:
            with pytest.raises(ClusterUnreachable):
                await client.get("k")


async def test_leader_only_operations_are_sent_to_the_leader() -> None:
    async with serve(3) as cluster:
        cluster.group.leader = 3
        async with make_client(cluster.endpoints[:1]) as client:
            await client.call("transfer", target=2)
            assert cluster.group.leader == 2
            changed = await client.call(
                "member_change",
                changes=[{"kind": "add_learner", "node": 9, "promote": True, "address": "h:1 h:2"}],
            )
            assert changed["members"][-1] == {
                "node": 9, "role": "learner", "leader": False,
                "raft_address": "h:1", "client_address": "h:2", "version": 0,
            }  # fmt: skip
            with pytest.raises(ClientError) as caught:
                await client.call("transfer", target=9)
            assert caught.value.remote_code == "transfer_invalid"


async def test_a_leader_that_is_not_there_is_not_followed_forever() -> None:
    async with serve(2) as cluster:
        cluster.group.leader = 2
        await exit_service(cluster.servers[1])
        async with Client(cluster.endpoints[:1], timeout_ms=300) as client:
            with pytest.raises((NotLeader, RequestTimeout, ClusterUnreachable)):
                await client.call("transfer", target=1)


async def test_leases_are_granted_kept_shown_and_revoked() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        lease = (await client.write("lease_grant", ttl_ms=5_000))["lease"]
        await client.put("k", b"", lease=lease)
        shown = await client.call("lease_show", lease=lease)
        assert (shown["ttl_ms"], shown["keys"]) == (5_000, ["k"])
        await client.write("lease_keepalive", lease=lease)
        assert (await client.call("lease_list"))["leases"] == [lease]
        assert (await client.write("lease_revoke", lease=lease))["deleted"] == 1
        with pytest.raises(KeyNotFound):
            await client.get("k")


async def test_deletes_are_marked_as_freeing_space_and_puts_are_not() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("k", b"")
        await client.txn([], [{"op": "put", "key": "x", "value": b""}])
        await client.txn([], [{"op": "delete", "key": "x"}])
        await client.delete("k")
        marks = [frees for _, frees in cluster.group.replicas[0].proposals]
        assert marks == [False, False, False, True, True]


async def test_status_health_members_and_alarms_reflect_the_replica() -> None:
    async with serve(2) as cluster, make_client(cluster.endpoints[1:]) as client:
        cluster.group.replicas[1].present_alarms = (Alarm(2, AlarmKind.NO_SPACE),)
        await client.put("k", b"v")
        status = await client.call("status")
        assert (status["node"], status["role"], status["leader"]) == (2, "follower", 1)
        assert (status["keys"], status["revision"]) == (1, 1)
        assert (await client.call("health"))["healthy"] is True
        assert (await client.call("alarms"))["alarms"] == [{"node": 2, "kind": "nospace"}]
        assert [item["role"] for item in (await client.call("members"))["members"]] == [
            "voter", "voter",
        ]  # fmt: skip


async def collect(changes: Any, count: int) -> list[tuple[int, str, str]]:
    seen: list[tuple[int, str, str]] = []
    async for change in changes:
        seen.append((change["revision"], change["kind"], change["key"]))
        if len(seen) == count:
            break
    return seen


async def test_a_watch_sees_each_change_once_in_order() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("k/before", b"")
        watch = asyncio.create_task(collect(client.watch("k", prefix=True, from_revision=1), 4))
        await client.put("k/1", b"")
        await client.put("other", b"")
        await client.delete("k/1")
        await client.put("k/2", b"")
        assert await asyncio.wait_for(watch, WAIT_S) == [
            (1, "put", "k/before"), (2, "put", "k/1"), (4, "delete", "k/1"), (5, "put", "k/2"),
        ]  # fmt: skip


async def test_member_without_watches_has_no_listeners() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        (replica,) = cluster.group.replicas
        await client.put("k", b"")
        assert not replica.listeners
        watch = asyncio.create_task(collect(client.watch("k", from_revision=2), 1))
        async with asyncio.timeout(WAIT_S):
            while not replica.listeners:
                await asyncio.sleep(0.01)
        await client.put("k", b"")
        assert await asyncio.wait_for(watch, WAIT_S) == [(2, "put", "k")]
        async with asyncio.timeout(WAIT_S):
            while replica.listeners:  # until the server has seen that the watch is over
                await client.put("k", b"")


async def test_a_watch_goes_on_where_it_was_on_another_member() -> None:
    async with serve(2) as cluster, make_client(cluster.endpoints) as client:
        changes = client.watch("k", prefix=True, from_revision=1)
        for number in range(300):
            await client.put(f"k{number}", b"")
        first = [await anext(changes) for _ in range(100)]
        await exit_service(cluster.servers[0])
        for number in range(300):
            await client.put(f"k{number}", b"")
        rest = [await anext(changes) for _ in range(500)]
        assert [change["revision"] for change in first + rest] == list(range(1, 601))
        await changes.aclose()  # type: ignore[attr-defined]


async def test_watch_from_a_compacted_revision_is_rejected() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        for _ in range(5):
            await client.put("k", b"")
        await client.write("compact", revision=3)
        with pytest.raises(Compacted) as caught:
            await collect(client.watch("k", from_revision=3), 1)
        assert caught.value.details["compacted"] == 3
        assert await collect(client.watch("k", from_revision=4), 2) == [
            (4, "put", "k"), (5, "put", "k"),
        ]  # fmt: skip


async def test_a_watch_from_now_begins_after_what_is_acknowledged() -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        await client.put("k", b"old")
        watch = client.watch("k", previous=True)
        first = asyncio.ensure_future(anext(watch))
        while not cluster.group.replicas[0].barrier_count:
            await asyncio.sleep(0.01)
        await client.put("k", b"new")
        change = await asyncio.wait_for(first, WAIT_S)
        assert (change["value"], change["previous"]["value"]) == (b"new", b"old")
        await watch.aclose()  # type: ignore[attr-defined]


async def test_idle_watch_reports_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api_stream, "PROGRESS_S", 0.05)
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        host, _, port = cluster.endpoints[0].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        request = b'{"id": 3, "op": "watch", "key": "k", "from_revision": 1}'
        writer.write(len(request).to_bytes(4, "big") + request)
        await client.put("unrelated", b"")
        events: list[dict[str, Any]] = []
        while not events or events[-1].get("revision") != 1:
            size = int.from_bytes(await asyncio.wait_for(reader.readexactly(4), WAIT_S), "big")
            events.append(json.loads(await reader.readexactly(size)))
        assert events[-1] == {"id": 3, "event": "progress", "revision": 1}
        writer.close()
        await writer.wait_closed()


@pytest.mark.slow
async def test_many_clients_write_at_once_and_nothing_is_lost() -> None:
    async with serve(3) as cluster:
        clients = [make_client(cluster.endpoints) for _ in range(8)]

        async def count_up(client: Client) -> None:
            for _ in range(20):
                while True:
                    try:
                        record = await client.get("n")
                        now, revision = int(record["value"]), record["mod_revision"]
                    except KeyNotFound:
                        now, revision = 0, 0
                    try:
                        await client.cas("n", b"%d" % (now + 1), expected_revision=revision)
                        break
                    except CompareFailed:
                        continue

        await asyncio.gather(*(count_up(client) for client in clients))
        assert (await clients[0].get("n"))["value"] == b"160"
        hashes = {replica.machine.state_hash for replica in cluster.group.replicas}
        assert len(hashes) == 1
        await asyncio.gather(*(client.close() for client in clients))


def test_bytes_have_two_spellings_in_json_and_one_in_msgpack() -> None:
    assert make_json_ready({"v": b"a", "list": [{"w": b"\xff"}]}) == {
        "v": "a", "list": [{"w_b64": "/w=="}],
    }  # fmt: skip
    assert parse_bytes({"v_b64": "/w=="}, "v") == b"\xff"
    assert parse_bytes({"v": "é"}, "v") == "é".encode()
    assert parse_bytes({}, "v") is None


@pytest.mark.slow
async def test_clients_and_members_show_each_other_certificates(tmp_path: Path) -> None:
    init_ca(tmp_path)
    member = make_server_context(issue_node(tmp_path, 1))
    impostor = make_server_context(issue_client(tmp_path, "eve"))
    context = make_client_context(issue_client(tmp_path, "bob"))
    group = MemoryCluster()
    for tls, is_welcome in ((member, True), (impostor, False)):
        server = ClientApi(group.replicas[0], group.replicas[0].machine, tls=tls)
        async with (
            server,
            make_client(
                [f"127.0.0.1:{server.address[1]}"], tls=context, fails_fast=not is_welcome
            ) as client,
        ):
            if is_welcome:
                await client.put("k", b"v")
            else:
                with pytest.raises(ClusterUnreachable, match="certificate purpose"):
                    await client.get("k")


@pytest.mark.slow
async def test_transaction_succeeds_despite_a_large_json_encoding() -> None:
    """The transaction took effect, so a "response too large" error would be misleading."""
    async with serve() as cluster:
        text = "\x01" * ((1 << 20) - 1)
        read = [{"op": "get", "key": "k"}] * 4
        _, read_all = await asyncio.to_thread(
            send_raw_requests,
            cluster.endpoints[0],
            {"id": 1, "op": "put", "key": "k", "value": text},
            {"id": 2, "op": "txn", "then": read},
        )
        assert read_all["ok"]
        assert [parse_bytes(item, "value") for item in read_all["results"]] == [text.encode()] * 4

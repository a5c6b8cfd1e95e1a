"""The object API of a single node without sockets: who may write, limits, and failures."""

from __future__ import annotations

import asyncio
import base64
import hashlib
from typing import Any

import pytest
import pytest_asyncio

from neuro.config.schema import ObjectsConfig
from neuro.errors import ObjectTooLarge
from neuro.features.objects import object_api
from neuro.features.objects.object_api import KEY_BYTES_MAX
from tests.features.objects.memory_nodes import MOMENT_S, PATH, Node, StartCluster

pytestmark = pytest.mark.virtual_time

LOCAL_WRITES = ObjectsConfig(hosts=(), local_writes=True)
BYTES_MAX = 100


@pytest_asyncio.fixture
async def node(start_cluster: StartCluster) -> Node:
    return (await start_cluster(1, has_cluster=False, object_bytes_max=BYTES_MAX))[1]


# ----------------------------------------------------------------- authorization


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
@pytest.mark.parametrize(
    ("lines", "fields"),
    [
        ([], {"peer_is_loopback": False}),
        ([], {"is_relayed": True}),
        ([], {"authority": b"attacker.example"}),
        ([b"Accept: */*", b"Via: 1.1 proxy"], {}),
        ([b"X-Forwarded-For: 203.0.113.1"], {}),
        ([b"Origin: http://attacker.example"], {}),
    ],
)
async def test_write_without_a_token_must_come_directly_from_this_host(
    node: Node, method: bytes, lines: list[bytes], fields: dict[str, Any]
) -> None:
    await node.upload(b"old", b"Origin: http://localhost")
    response = await node.request(method, *lines, body=b"new", **fields)
    assert (response.status, response.has_requested_body) == (403, False)
    assert b"only directly from the node's own host" in response.body
    assert node.read_hit() == b"old"


@pytest.mark.parametrize(
    ("settings", "has_site", "token", "status"),
    [
        ({}, True, b"", 403),
        ({"node_token": "own"}, True, b"own", 201),
        ({"config": LOCAL_WRITES}, True, b"", 201),
        ({"token": "given"}, False, b"", 401),
        ({"token": "given"}, False, b"given", 201),
        ({"token": "given", "config": LOCAL_WRITES}, False, b"", 201),
    ],
)
async def test_local_write_needs_a_token_if_the_node_has_one_or_serves_a_site(
    start_cluster: StartCluster, settings: dict[str, Any], has_site: bool, token: bytes, status: int
) -> None:
    node = (await start_cluster(1, has_cluster=False, **settings))[1]
    node.settings.sites = ["site"] if has_site else []
    lines = [b"Authorization: Bearer " + token] if token else []
    response = await node.put(b"body", *lines)
    assert response.status == status
    assert (b"this node serves a site" in response.body) == (status == 403)
    assert node.list_bodies() == ([b"body"] if status == 201 else [])


# ----------------------------------------------------------------- limits and preconditions


@pytest.mark.parametrize(("excess", "status"), [(0, 201), (1, 414)])
async def test_key_length_is_limited(node: Node, excess: int, status: int) -> None:
    path = b"/cache/" + b"k" * (KEY_BYTES_MAX + excess)
    assert (await node.put(b"body", path=path)).status == status


@pytest.mark.parametrize("is_announced", [False, True])
@pytest.mark.parametrize(("excess", "status"), [(0, 201), (1, 413)])
async def test_body_size_is_limited(
    node: Node, is_announced: bool, excess: int, status: int
) -> None:
    body = bytes(BYTES_MAX + excess)
    length = len(body) if is_announced else None
    response = await node.request(b"PUT", body=body, content_length=length)
    assert response.status == status
    assert response.has_requested_body == (status == 201 or not is_announced)


async def test_limit_of_the_slab_is_reported_if_it_is_the_lower_one(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def reject(*_: object) -> None:
        raise ObjectTooLarge(bytes_max=limits.pop())

    limits = [0, 7]
    monkeypatch.setattr(node.store, "begin_async", reject)
    for limit in 7, BYTES_MAX:
        assert (
            await node.put(b"body")
        ).body == b"Object too large: the limit is %d bytes\n" % limit


@pytest.mark.parametrize(
    ("line", "status"),
    [
        (b"Cache-Control: max-age=0", 400),
        (b"If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT", 400),
        (b"Content-Digest: sha-256=abc", 400),
        (b"Content-Digest: SHA-512=abc", 400),
        (b"Content-Digest: md5=abc", 204),
        (b"Repr-Digest: sha-256=:%b:" % base64.b64encode(hashlib.sha256(b"new").digest()), 204),
        (b"Repr-Digest: sha-256=:%b:" % base64.b64encode(hashlib.sha256(b"old").digest()), 400),
    ],
)
async def test_rejected_put_changes_nothing(node: Node, line: bytes, status: int) -> None:
    await node.put(b"old")
    assert (await node.put(b"new", line)).status == status
    assert node.list_bodies() == [b"new" if status == 204 else b"old"]


async def test_if_match_overrides_a_date_precondition(node: Node) -> None:
    """RFC 9110 section 13.1.4."""
    await node.put(b"old")
    date = b"If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT"
    assert (await node.put(b"new", date, b"If-Match: *")).status == 204


async def test_precondition_is_evaluated_before_and_after_the_body(node: Node) -> None:
    node.store.transfers.write_s = MOMENT_S
    puts = [node.put(body, b"If-None-Match: *") for body in (b"first", b"second")]
    statuses = [response.status for response in await asyncio.gather(*puts)]
    assert sorted(statuses) == [201, 412]
    assert node.read_hit() == (b"first", b"second")[statuses.index(201)]
    late = await node.put(b"third", b"If-None-Match: *")
    assert (late.status, late.has_requested_body) == (412, False)


async def test_object_is_absent_from_the_second_in_which_it_expires(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(1, has_cluster=False)
    await cluster[1].put(b"body", b"Cache-Control: max-age=60")
    cluster.clock.advance_ms(59_000)
    assert (await cluster[1].get()).status == 200
    cluster.clock.advance_ms(1_000)
    assert (await cluster[1].get()).status == 404
    assert cluster[1].list_bodies() == []


# ----------------------------------------------------------------- responses


async def test_creation_has_a_location_and_no_pending_nodes(node: Node) -> None:
    response = await node.put(b"body")
    assert response.headers.get(b"location") == PATH
    assert object_api.PENDING_HEADER not in response.headers


async def test_several_ranges_are_sent_as_parts(node: Node) -> None:
    await node.put(b"a" + b"-" * (BYTES_MAX - 2) + b"z")
    response = await node.get(b"Range: bytes=0-0,-1")
    assert (response.status, response.is_complete) == (206, True)
    assert len(response.body) == response.content_length
    assert b"\r\n\r\na\r\n" in response.body
    assert b"\r\n\r\nz\r\n" in response.body


async def test_corrupt_object_is_not_served(node: Node) -> None:
    await node.put(b"body")
    node.store.transfers.is_corrupt = True
    assert (await node.get()).status == 404


@pytest.mark.parametrize("is_spooled", [False, True])
async def test_put_to_a_full_cache_gets_507_and_frees_its_buffer(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_spooled: bool
) -> None:
    if is_spooled:
        monkeypatch.setattr(object_api, "MEMORY_BYTES_MAX", 1)
    node.store.is_full = True
    assert (await node.put(b"body")).status == 507
    assert node.store.stats()["objects_filling"] == 0


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
async def test_write_that_does_not_reach_the_disk_is_not_acknowledged(
    node: Node, method: bytes
) -> None:
    await node.put(b"old")
    node.store.sync_error = OSError("disk failure")
    assert (await node.request(method, body=b"new")).status == 500


async def test_old_process_acknowledges_nothing_once_a_restart_has_taken_its_cache(
    node: Node,
) -> None:
    node.store.transfers.write_s = 2 * MOMENT_S
    begun = asyncio.create_task(node.put(b"body"))
    await asyncio.sleep(MOMENT_S)
    node.store.is_detached = True
    for response in await begun, await node.get():
        assert (response.status, response.headers.get(b"retry-after")) == (503, b"0")

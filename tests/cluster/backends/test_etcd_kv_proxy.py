"""The KV API of a node whose cluster uses etcd."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from neuro.cluster.backends.etcd import kv_proxy
from neuro.cluster.backends.etcd.kv_proxy import (
    PAGE_VALUE_COUNT_MAX,
    REQUEST_COUNT_MAX,
    EtcdKvProxy,
)
from neuro.kvstore.client_protocol.errors import (
    ClientError,
    Compacted,
    CompareFailed,
    InvalidKey,
    KeyNotFound,
)
from neuro.kvstore.replica.interfaces import ReplicaTimeout
from tests.cluster.backends.etcd_fixtures import LAYOUT, EtcdGroup, run_etcd_group
from tests.cluster.backends.memory_etcd import EXHAUSTED, GatewayError
from tests.cluster.backends.memory_network import Request

pytestmark = pytest.mark.virtual_time


class Store:
    def __init__(self, group: EtcdGroup) -> None:
        self.etcd = group.etcd
        self._proxy = EtcdKvProxy(group.connect(), "test", 7)

    async def call(self, op: str, **message: object) -> dict[str, Any]:
        return await self._proxy.call(op, message, 1_000)

    async def scan(self, **message: object) -> tuple[list[str], bool]:
        page = await self.call("scan", **message)
        return [item["key"] for item in page["items"]], page["more"]

    def fill(self, *keys: str) -> None:
        for key in keys:
            self.etcd.write(LAYOUT.user + key.encode(), b"123")


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with run_etcd_group() as group:
        yield Store(group)


async def test_value_is_stored_below_the_prefix_of_the_cluster(store: Store) -> None:
    await store.call("put", key="a", value=b"1")
    record = {"revision": 3, "create_revision": 2, "mod_revision": 3, "version": 2, "lease": 0}
    assert await store.call("put", key="a", value=b"2") == record
    assert await store.call("get", key="a") == {"key": "a", "value": b"2", **record}
    assert list(store.etcd.keys) == [LAYOUT.user + b"a"]


@pytest.mark.parametrize("op", ["get", "delete"])
async def test_missing_key_is_not_found_although_it_is_a_prefix(store: Store, op: str) -> None:
    store.fill("ab")
    with pytest.raises(KeyNotFound):
        await store.call(op, key="a")


async def test_deletion_of_all_keys_spares_the_cluster_state(store: Store) -> None:
    store.etcd.write(LAYOUT.head, b"head")
    store.fill("a", "ab", "b")
    assert (await store.call("delete", key="a"))["deleted"] == 1
    with pytest.raises(InvalidKey):
        await store.call("delete", key="")
    for count in (2, 0):
        assert (await store.call("delete", key="", prefix=True))["deleted"] == count
    assert list(store.etcd.keys) == [LAYOUT.head]


@pytest.mark.parametrize(
    ("key", "condition", "is_met"),
    [
        ("a", {"expected_revision": 2}, True),
        ("a", {"expected_revision": 0}, False),
        ("a", {"expected": b"123"}, True),
        ("a", {"expected": b"other", "expected_revision": 2}, False),
        ("new", {"expected_revision": 0}, True),
        ("new", {"expected_revision": 2}, False),
    ],
)
async def test_cas_writes_only_if_its_conditions_hold(
    store: Store, key: str, condition: dict[str, object], is_met: bool
) -> None:
    store.fill("a")
    if is_met:
        await store.call("cas", key=key, value=b"new", **condition)
        assert (await store.call("get", key=key))["value"] == b"new"
    else:
        with pytest.raises(CompareFailed):
            await store.call("cas", key=key, value=b"new", **condition)
        assert store.etcd.revision == 2


@pytest.mark.parametrize(
    ("after", "keys"), [("", ["b", "b1"]), ("a", ["b", "b1"]), ("b", ["b1"]), ("b1", [])]
)
async def test_scan_stays_within_its_prefix(store: Store, after: str, keys: list[str]) -> None:
    store.fill("a1", "b", "b1", "c")
    assert await store.scan(prefix="b", after=after) == (keys, False)


async def test_page_limit_for_values_does_not_apply_to_keys(store: Store) -> None:
    keys = [f"{number:02}" for number in range(PAGE_VALUE_COUNT_MAX + 1)]
    store.fill(*keys)
    assert await store.scan() == (keys[:-1], True)
    assert await store.scan(keys_only=True) == (keys, False)
    assert (await store.call("scan"))["items"][0]["value"] == b"123"
    assert "value" not in (await store.call("scan", keys_only=True))["items"][0]


async def test_page_ends_at_the_size_limit(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv_proxy, "VALUE_BYTES_MAX", 8)  # Two values in base64.
    store.fill("a", "b", "c")
    assert await store.scan() == (["a", "b"], True)


async def test_page_that_etcd_rejects_is_reduced_to_one_key(store: Store) -> None:
    async def reject_large_page(request: Request) -> None:
        if request.body["limit"] > 1:
            raise GatewayError(EXHAUSTED, "message larger than max")

    store.fill("a", "b")
    store.etcd.intercept = reject_large_page
    assert await store.scan() == (["a"], True)


async def test_scan_reads_an_earlier_revision_until_it_is_compacted(store: Store) -> None:
    store.fill("a", "b")
    page = await store.call("scan", revision=2)
    assert (page["revision"], len(page["items"])) == (2, 1)
    store.etcd.compacted_revision = 3
    with pytest.raises(Compacted):
        await store.scan(revision=2)


@pytest.mark.parametrize(
    ("op", "fields"), [("txn", {}), ("put", {"lease": 1}), ("put", {"session": 1})]
)
async def test_unsupported_request_names_the_alternative(
    store: Store, op: str, fields: dict[str, int]
) -> None:
    with pytest.raises(ClientError, match="use `etcdctl` with the prefix `/neurocache/test/user/`"):
        await store.call(op, key="a", value=b"1", **fields)


async def test_requests_above_the_limit_time_out_and_status_needs_no_etcd(store: Store) -> None:
    store.etcd.intercept = lambda _request: asyncio.sleep(5)
    calls = [store.call("health") for _ in range(REQUEST_COUNT_MAX + 1)]
    *served, last = await asyncio.gather(*calls, return_exceptions=True)
    assert served == [{"healthy": True, "alarms": [], "problems": []}] * REQUEST_COUNT_MAX
    assert isinstance(last, ReplicaTimeout)
    assert (await store.call("health"))["healthy"]
    assert await store.call("status") == {"node": 7, "role": "proxy", "alarms": []}

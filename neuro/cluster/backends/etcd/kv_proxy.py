"""Serves the basic operations of the KV API from etcd.

The keys are outside the range that nodes watch, so a write costs the other nodes nothing. Revisions
are etcd's. Sessions, leases, transactions and watches are left to etcd's own clients.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.etcd.client import EtcdCompacted, EtcdRejected, encode_base64
from neuro.cluster.backends.etcd.key_layout import KeyLayout, end_of
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.client_protocol.request_limits import VALUE_BYTES_MAX, check_value
from neuro.kvstore.replica.interfaces import ReplicaTimeout
from neuro.kvstore.server.handlers import (
    describe_record,
    make_outcome_error,
    parse_expected,
    parse_flag,
    parse_key,
    parse_limit,
    parse_number,
    parse_value,
)
from neuro.kvstore.server.server import ApiServer
from neuro.kvstore.state_machine import CommandResult, Record

if TYPE_CHECKING:
    import ssl
    from collections.abc import Iterable

    from neuro.cluster.backends.etcd.client import EtcdClient
    from neuro.kvstore.mtls.trust_store import TrustStore
    from neuro.kvstore.server.extensions import Message

REQUEST_COUNT_MAX: Final = 16
"""Concurrent requests to etcd, each of which needs a connection."""
PAGE_VALUE_COUNT_MAX: Final = 16
"""Values in one page of a scan. etcd cannot limit a page by its size."""


class EtcdKvProxy(ApiServer):
    """The KV port of a node whose cluster uses etcd."""

    def __init__(
        self,
        client: EtcdClient,
        cluster: str,
        node: int,
        *,
        bind: tuple[str, int] = ("127.0.0.1", 0),
        tls: ssl.SSLContext | None = None,
        trust: TrustStore | None = None,
    ) -> None:
        super().__init__(bind=bind, tls=tls, trust=trust)
        self._client = client
        self._node = node
        self._prefix = KeyLayout(cluster).user
        self._slots = asyncio.Semaphore(REQUEST_COUNT_MAX)
        self._handlers = {
            "get": self._get,
            "scan": self._scan,
            "put": self._put,
            "cas": self._cas,
            "delete": self._delete,
            "health": self._check_health,
        }

    async def call(self, op: str, message: Message, timeout_ms: int) -> Message:
        if op == "status":
            return {"node": self._node, "role": "proxy", "alarms": []}
        if op not in self._handlers:
            raise self._make_unsupported(f"`{op}`")
        if parse_number(message, "lease") or parse_number(message, "session"):
            raise self._make_unsupported("a lease or session")
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                await self._slots.acquire()
        except TimeoutError:
            raise ReplicaTimeout("too many requests are waiting for etcd") from None
        try:
            return await self._handlers[op](message)
        except EtcdCompacted as error:
            raise make_outcome_error(CommandResult("compacted", 0, {})) from error
        finally:
            self._slots.release()

    def _make_unsupported(self, subject: str) -> ClientError:
        return ClientError(
            f"{subject} is not available because this cluster uses etcd; use `etcdctl` with the "
            f"prefix `{self._prefix.decode()}` for keys, `neurocache ctl status` to list nodes, "
            "and `neurocache ctl members forget` to remove a stopped one",
            remote_code="no_store",
        )

    async def _get(self, message: Message) -> Message:
        request = self._select(parse_key(message)) | {"serializable": parse_flag(message, "local")}
        response = await self._client.call_kv("range", request)
        if not response.get("kvs"):
            raise make_outcome_error(CommandResult("not_found", 0, {}))
        return {"revision": _read_revision(response), **self._describe(response["kvs"][0])}

    async def _scan(self, message: Message) -> Message:
        prefix = parse_key(message, "prefix", may_be_empty=True)
        after = parse_key(message, "after", may_be_empty=True)
        keys_only = parse_flag(message, "keys_only")
        revision = parse_number(message, "revision")
        request = self._select(prefix, is_prefix=True)
        if after and after >= prefix:
            request |= self._select(after + "\0")  # Start at the first possible key after it.
        request |= {"revision": str(revision), "keys_only": keys_only}
        limit = parse_limit(message)
        if not keys_only:
            limit = min(limit, PAGE_VALUE_COUNT_MAX)
        try:
            response = await self._client.call_kv("range", request | {"limit": limit})
        except EtcdRejected:  # Some versions reject a response above 4 MiB.
            response = await self._client.call_kv("range", request | {"limit": 1})
        found = response.get("kvs", ())
        items = self._describe_page(found, with_value=not keys_only)
        has_more = bool(response.get("more")) or len(items) < len(found)
        return {"revision": revision or _read_revision(response), "items": items, "more": has_more}

    def _describe_page(self, found: Iterable[Message], *, with_value: bool) -> list[Message]:
        """Describe the first of etcd's items, until their values reach `VALUE_BYTES_MAX`."""
        items = []
        size_bytes = 0
        for kv in found:
            items.append(self._describe(kv, with_value=with_value))
            size_bytes += len(kv.get("value", ""))
            if size_bytes >= VALUE_BYTES_MAX:
                break
        return items

    async def _put(self, message: Message, *compares: Message) -> Message:
        key = self._select(parse_key(message))
        value = check_value(parse_value(message))
        read = {"request_range": key | {"keys_only": True}}
        request = {
            "compare": [key | {"result": "EQUAL"} | each for each in compares],
            "success": [{"request_put": key | {"value": encode_base64(value)}}, read],
            "failure": [read],
        }
        response = await self._client.call_kv("txn", request)
        found = response["responses"][-1]["response_range"].get("kvs")
        record = self._describe(found[0], with_value=False) if found else {}
        if not response.get("succeeded"):
            details = {"exists": bool(record), "mod_revision": record.get("mod_revision", 0)}
            raise make_outcome_error(CommandResult("compare_failed", 0, details))
        del record["key"]
        return {"revision": _read_revision(response), **record}

    async def _cas(self, message: Message) -> Message:
        revision, value = parse_expected(message)
        compares = []
        if revision is not None:
            compares.append({"target": "MOD", "mod_revision": str(revision)})
        if value is not None:
            compares.append({"target": "VALUE", "value": encode_base64(value)})
        return await self._put(message, *compares)

    async def _delete(self, message: Message) -> Message:
        is_prefix = parse_flag(message, "prefix")
        request = self._select(parse_key(message, may_be_empty=is_prefix), is_prefix=is_prefix)
        response = await self._client.call_kv("deleterange", request)
        count = int(response.get("deleted", 0))
        if not count and not is_prefix:
            raise make_outcome_error(CommandResult("not_found", 0, {}))
        return {"revision": _read_revision(response), "deleted": count, "more": False}

    async def _check_health(self, _message: Message) -> Message:
        await self._client.call_kv("range", self._select(""))
        return {"healthy": True, "alarms": [], "problems": self.extensions.find_problems()}

    def _select(self, key: str, *, is_prefix: bool = False) -> Message:
        name = self._prefix + key.encode()
        end = {"range_end": encode_base64(end_of(name))} if is_prefix else {}
        return {"key": encode_base64(name), **end}

    def _describe(self, kv: Message, *, with_value: bool = True) -> Message:
        key = b64decode(kv["key"]).removeprefix(self._prefix).decode(errors="replace")
        names = "create_revision", "mod_revision", "version", "lease"
        record = Record(b64decode(kv.get("value", "")), *(int(kv.get(name, 0)) for name in names))
        return describe_record(key, record, with_value=with_value)


def _read_revision(response: Message) -> int:
    return int(response["header"]["revision"])

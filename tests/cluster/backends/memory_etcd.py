"""The part of etcd's JSON gateway that NeuroCache uses, in memory and with faults on demand.

`test_memory_etcd.py` checks that it responds like the real one. Leases end only when revoked.
"""

from __future__ import annotations

import asyncio
import json
from base64 import b64decode
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from neuro.cluster.backends.etcd.client import encode_base64
from tests.cluster.backends.memory_network import (
    STREAM_HEAD,
    Connection,
    Request,
    encode_chunk,
    encode_error,
    encode_response,
)

NOT_FOUND, EXHAUSTED, OUT_OF_RANGE, UNAVAILABLE = 5, 8, 11, 14
Message = dict[str, Any]


class GatewayError(Exception):
    """An error response. The arguments are the gRPC status and the message."""


class Stored(NamedTuple):
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


Keys = dict[bytes, Stored]


class MemoryEtcd:
    def __init__(self) -> None:
        self.history: list[Keys] = [{}, {}]
        """All keys, by revision."""
        self.compacted_revision = 0
        self.leases: dict[int, int] = {}
        """The TTL of each lease, by ID."""
        self.is_full = False
        self.intercept: Callable[[Request], Awaitable[None]] | None = None
        """Runs before each request. It can delay it, or raise `GatewayError`."""
        self.watch_delay_s = 0.0
        self.breaks_next_revision = False
        """Whether a watch ends after the first change of its next revision."""
        self._lease_count = 0
        self._watches: set[Connection] = set()
        self._has_changed = asyncio.Event()

    @property
    def revision(self) -> int:
        return len(self.history) - 1

    @property
    def keys(self) -> Keys:
        return self.history[-1]

    # -- Changes that a test makes.

    def write(self, key: bytes, value: bytes | None) -> None:
        keys = self.keys.copy()
        if value is None:
            del keys[key]
        else:
            self._put(keys, {"key": encode_base64(key), "value": encode_base64(value)})
        self._commit(keys)

    def expire(self, lease: int) -> None:
        del self.leases[lease]
        self._commit({key: each for key, each in self.keys.items() if each.lease != lease})

    def stall_watches(self) -> None:
        """Send nothing more on the open watches, without closing them."""
        self._watches.clear()

    def break_watches(self) -> None:
        while self._watches:
            self._watches.pop().end()

    def restore(self, revision: int) -> None:
        """Restart from a backup of an earlier revision."""
        self.break_watches()
        del self.history[revision + 1 :]

    # -- Requests.

    async def serve(self, request: Request, connection: Connection) -> None:
        try:
            if self.intercept is not None:
                await self.intercept(request)
            if request.path == "/v3/watch":
                await self._watch(request.body["create_request"], connection)
                return
            keys = self.keys.copy()
            response = self._execute(request.path.rpartition("/")[2], request.body, keys)
            if request.path.startswith("/v3/kv/"):
                self._commit(keys)
            connection.send(encode_response({"header": self._make_header(), **response}))
        except GatewayError as error:
            connection.send(encode_error(*error.args))

    def _execute(self, method: str, body: Message, keys: Keys) -> Message:
        match method:
            case "version":
                return {"etcdserver": "3.5.0"}
            case "status":
                return {"errors": ["alarm:NOSPACE"]} if self.is_full else {}
            case "range":
                return self._read(keys, body)
            case "put":
                self._put(keys, body)
            case "deleterange" | "delete_range":
                deleted = [keys.pop(key) for key in _select(keys, body)]
                return {"deleted": str(len(deleted))} if deleted else {}
            case "txn":
                return self._run_transaction(keys, body)
            case "compaction":
                self._check_revision(int(body["revision"]))
                self.compacted_revision = int(body["revision"])
            case "grant":
                self._check_space()
                self._lease_count += 1
                self.leases[self._lease_count] = body["TTL"]
                return {"ID": str(self._lease_count)}
            case "keepalive":
                ttl_s = self.leases.get(int(body["ID"]))
                return {"result": {"TTL": str(ttl_s)} if ttl_s else {}}
            case "revoke":
                self._check_lease(int(body["ID"]))
                self.expire(int(body["ID"]))
        return {}

    def _read(self, keys: Keys, body: Message) -> Message:
        revision = int(body.get("revision", 0))
        if revision:
            self._check_revision(revision)
            keys = self.history[revision]
        selected = _select(keys, body)
        page = selected[: body.get("limit")]
        response: Message = {"count": str(len(selected)), "more": page != selected}
        if page and not body.get("count_only"):
            has_value = not body.get("keys_only")
            response["kvs"] = [_describe(key, keys[key], has_value=has_value) for key in page]
        return response

    def _put(self, keys: Keys, body: Message) -> None:
        self._check_space()
        lease = int(body.get("lease", 0))
        if lease:
            self._check_lease(lease)
        key = b64decode(body["key"])
        revision = self.revision + 1
        old = keys.get(key, Stored(b"", revision, 0, 0, 0))
        keys[key] = Stored(
            b64decode(body["value"]), old.create_revision, revision, old.version + 1, lease
        )

    def _run_transaction(self, keys: Keys, body: Message) -> Message:
        has_succeeded = all(_holds(keys, comparison) for comparison in body["compare"])
        responses = []
        for operation in body.get("success" if has_succeeded else "failure", ()):
            [(name, request)] = operation.items()
            method = name.removeprefix("request_")
            responses.append({f"response_{method}": self._execute(method, request, keys)})
        return {"succeeded": has_succeeded, "responses": responses}

    async def _watch(self, body: Message, connection: Connection) -> None:
        def send(**result: object) -> None:
            line = json.dumps({"result": {"header": self._make_header(), **result}})
            connection.send(encode_chunk(line.encode() + b"\n"))

        connection.send(STREAM_HEAD)
        send(created=True)
        revision = body["start_revision"]
        if revision < self.compacted_revision:
            send(canceled=True, compact_revision=str(self.compacted_revision))
            return
        self._watches.add(connection)
        while True:
            while revision > self.revision:
                await self._has_changed.wait()
            await asyncio.sleep(self.watch_delay_s)
            if connection not in self._watches or connection.is_closing():
                return
            events = self._list_events(revision, body)
            if events and self.breaks_next_revision:
                self.breaks_next_revision = False
                send(events=events[:1], fragment=True)
                connection.end()
                return
            if events:
                send(events=events)
            revision += 1

    def _list_events(self, revision: int, body: Message) -> list[Message]:
        old, new = self.history[revision - 1 : revision + 1]
        events: list[Message] = []
        for key in _select(old | new, body):
            if key not in new:
                kv = {"key": encode_base64(key), "mod_revision": str(revision)}
                events.append({"type": "DELETE", "kv": kv})
            elif new[key] != old.get(key):
                events.append({"kv": _describe(key, new[key])})
        return events

    def _commit(self, keys: Keys) -> None:
        if keys != self.keys:
            self.history.append(keys)
            self._has_changed.set()
            self._has_changed = asyncio.Event()

    def _make_header(self) -> Message:
        return {"revision": str(self.revision)}

    def _check_revision(self, revision: int) -> None:
        if not self.compacted_revision <= revision <= self.revision:
            raise GatewayError(OUT_OF_RANGE, "required revision has been compacted")

    def _check_lease(self, lease: int) -> None:
        if lease not in self.leases:
            raise GatewayError(NOT_FOUND, "requested lease not found")

    def _check_space(self) -> None:
        if self.is_full:
            raise GatewayError(EXHAUSTED, "database space exceeded")


def _select(keys: Keys, body: Message) -> list[bytes]:
    start = b64decode(body["key"])
    end = b64decode(body.get("range_end", "")) or start + b"\0"
    return sorted(key for key in keys if start <= key < end)


def _describe(key: bytes, stored: Stored, *, has_value: bool = True) -> Message:
    kv = {name: str(number) for name, number in stored._asdict().items() if name != "value"}
    if has_value and stored.value:
        kv["value"] = encode_base64(stored.value)
    return {"key": encode_base64(key), **kv}


def _holds(keys: Keys, comparison: Message) -> bool:
    stored = keys.get(b64decode(comparison["key"]))
    if comparison["target"] == "VALUE":
        return stored is not None and stored.value == b64decode(comparison["value"])
    field = {"MOD": "mod_revision", "LEASE": "lease"}[comparison["target"]]
    return bool(getattr(stored, field, 0) == int(comparison[field]))

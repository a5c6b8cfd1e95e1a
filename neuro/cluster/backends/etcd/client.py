"""Minimal etcd v3 client: range, txn, leases, watch and compaction.

It handles failover, authentication and paging. A write that may have been applied is not retried.

    ReplicaError
    ├── LogUnavailable          log_unavailable         known to have had no effect
    ├── OutcomeUnknown          outcome_unknown
    ├── EtcdRejected            etcd_refused            status
    └── EtcdCompacted           etcd_compacted
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import ssl
from base64 import b64decode, b64encode
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import httptools

from neuro.cluster.backends.etcd.login import Login
from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.kvstore.replica.interfaces import OutcomeUnknown, ReplicaError
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Sequence

    from neuro.config.secret import Secret
    from neuro.util.units import Address

REQUEST_S: Final = scale_deadline(3.0)
CONNECT_S: Final = REQUEST_S
LOGIN_S: Final = 300.0
"""Time limit of a login. It must exceed the time that etcd needs for the logins of all nodes."""
BLOCKED_TOKEN_S: Final = 4 * REQUEST_S
"""Time limit of the request that tests a token. An overloaded etcd should respond within it."""
VERSION_MIN: Final = (3, 4)
"""First etcd version with `/v3/` paths, watch fragments and lease comparisons."""
PAGE_BYTES: Final = 1 << 20
"""Target page size, about 10 ms of event loop time. Some gateway versions fail above 4 MiB."""
PAGE_COUNT_MAX: Final = 4_096
_JSON: Final = "application/json"
_HTTP_OK: Final = 200
_HTTP_NOT_FOUND: Final = 404
DENIED: Final = 7
_INVALID: Final = 3
_EXHAUSTED: Final = 8
_OUT_OF_RANGE: Final = 11
_UNAUTHENTICATED: Final = 16
_REJECTION_CODES: Final = frozenset(
    {_INVALID, 5, DENIED, _EXHAUSTED, 9, _OUT_OF_RANGE, _UNAUTHENTICATED}
)
"""gRPC status codes which guarantee that the request had no effect."""
_TOKEN_ERRORS: Final = ("invalid auth token", "user name is empty", "auth store is old")
_COMMON_NAME_ERROR: Final = "CommonName of client"
_CLIENT_CERTIFICATE_CAUSE: Final = (
    "it requires a client certificate from a CA that it trusts; set `etcd.tls_certificate_file` "
    "and `etcd.tls_key_file`"
)
_CAUSES: Final = {
    "page not found": "its JSON gateway is disabled; set `enable-grpc-gateway: true` in its "
    "configuration file",
    _COMMON_NAME_ERROR: "with authentication, its JSON gateway accepts no client certificate with "
    "a common name (CN); issue `etcd.tls_certificate_file` without one",
    "connection error: desc": "its JSON gateway cannot connect to etcd itself; with "
    "`--client-cert-auth`, etcd's own certificate must also be valid for client authentication",
    "WRONG_VERSION_NUMBER": "this port does not use TLS; check that it is etcd's client port, and "
    "if so, remove the `etcd.tls_*` settings",
    "ALERT_BAD_CERTIFICATE": _CLIENT_CERTIFICATE_CAUSE,
    "ALERT_CERTIFICATE_REQUIRED": _CLIENT_CERTIFICATE_CAUSE,
    "ALERT_UNKNOWN_CA": _CLIENT_CERTIFICATE_CAUSE,
}
"""Explanations of the errors of an etcd with unsuitable settings, by a phrase in the error."""
READ_BYTES: Final = 256 << 10
RESPONSE_BYTES_MAX: Final = 64 << 20
"""Response size limit. Pages are kept below 4 MiB, so a larger response is not from etcd."""
IDLE_COUNT_MAX: Final = 4
"""Idle connections kept: one each for announcements, the lease, purges and uploads."""


class EtcdRejected(ReplicaError):
    """etcd rejected the request with gRPC code `status`. Nothing was changed."""

    code = "etcd_refused"
    status: int = 0


class EtcdCompacted(ReplicaError):
    """The revision was compacted or is in the future, so the state must be reloaded."""

    code = "etcd_compacted"


@dataclass(frozen=True, slots=True)
class EtcdAccess:
    """Endpoints and credentials for connecting to etcd."""

    endpoints: tuple[Address, ...]
    tls: ssl.SSLContext | None = None
    user: str = ""
    password: Secret | None = None
    login: Login = field(default_factory=Login)


class Item(NamedTuple):
    """A key-value pair or a watch event. Deletions have an empty value."""

    key: bytes
    value: bytes
    mod_revision: int
    is_deleted: bool = False


class Page(NamedTuple):
    """Result of a range read at one revision."""

    revision: int
    items: list[Item]


class Events(NamedTuple):
    """One etcd watch response: a batch of key changes.

    If `is_complete` is False, the next response has more changes of the same revision.
    """

    revision: int
    items: list[Item]
    is_complete: bool


def encode_base64(data: bytes) -> str:
    """Encode bytes as base64 for etcd's JSON API."""
    return b64encode(data).decode("ascii")


class EtcdClient:
    """etcd client that uses one member at a time and fails over. Not thread-safe."""

    def __init__(self, access: EtcdAccess, *, timeout_s: float = REQUEST_S) -> None:
        self._access = access
        self._timeout_s = timeout_s
        self._endpoints = [Endpoint(address, access.tls) for address in access.endpoints]
        self._login = access.login
        self.is_healthy = False
        """Whether the last request got a response. Callers avoid starting writes while False."""
        self.request_count = 0
        self.failure_count = 0

    @property
    def endpoint(self) -> str:
        """Address of the etcd member currently in use."""
        return str(self._endpoints[0].address)

    def close(self) -> None:
        """Close the idle connections, and abandon a login."""
        self._login.cancel()
        for endpoint in self._endpoints:
            endpoint.close()

    # ------------------------------------------------------------- calls

    async def check_version(self) -> None:
        """Check that the server is a supported version of etcd.

        Raises:
            LogUnavailable: No member responds.
            EtcdRejected: The server is not etcd, or is too old.
        """
        status, response = await self._send(
            "GET", "/version", b"", "", self._timeout_s, is_read=True
        )
        version = str(response.get("etcdserver", "")) if status == _HTTP_OK else ""
        numbers = tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())
        if len(numbers) < len(VERSION_MIN) or numbers < VERSION_MIN:
            found = f"runs version {version}" if numbers else "is not etcd"
            raise EtcdRejected(
                f"the server at {self.endpoint} {found}: etcd 3.4 or later is required"
            )

    async def discard_blocked_token(self) -> None:
        """Discard the token if etcd responds only to requests without it.

        A token contains the Raft index of its login, and etcd holds each request until it has
        applied that index. After a restore or a wipe, it therefore does not reject an old token,
        but never responds.
        """
        token, endpoint = self._login.token, self._endpoints[0]
        if not token:
            return
        with contextlib.suppress(LogUnavailable, OutcomeUnknown):
            if not await _responds(endpoint, "", self._timeout_s):
                return
            if not await _responds(endpoint, token, BLOCKED_TOKEN_S):
                self._login.discard(token)

    async def read(self, key: bytes, end: bytes = b"", *, revision: int = 0) -> Page:
        """Read one key, or the range from `key` up to but excluding `end`, paging as needed.

        Raises:
            LogUnavailable, EtcdRejected: The read failed.
            EtcdCompacted: `revision` was compacted.
        """
        items: list[Item] = []
        limit = 8
        while True:
            wanted = {"key": encode_base64(key), "range_end": encode_base64(end), "limit": limit}
            try:
                response = await self._call(
                    "/v3/kv/range", {**wanted, "revision": revision}, is_read=True
                )
            except EtcdRejected as error:
                if error.status != _EXHAUSTED or limit == 1:
                    raise
                limit = max(1, limit // 8)  # The values are larger than in earlier pages.
                continue
            found = [_item(kv) for kv in response.get("kvs", ())]
            items += found
            revision = revision or int(response["header"]["revision"])
            if not response.get("more"):
                return Page(revision, items)
            key = found[-1].key + b"\0"
            # Size the next page on the assumption that its values are similar.
            largest_bytes = 1 + max(len(item.value) for item in found)
            limit = max(1, min(2 * limit, PAGE_COUNT_MAX, PAGE_BYTES // largest_bytes))

    async def txn(
        self,
        compare: Sequence[dict[str, Any]],
        success: Sequence[dict[str, Any]],
        *,
        timeout_s: float = 0.0,
    ) -> tuple[bool, int]:
        """Run `success` if all comparisons hold; return whether it ran, and the revision.

        `timeout_s` applies if it is longer than the client's timeout.

        Raises:
            LogUnavailable, EtcdRejected: The transaction had no effect.
            OutcomeUnknown: It may have been applied, or may still be.
        """
        request = {"compare": compare, "success": success}
        response = await self._call("/v3/kv/txn", request, timeout_s=timeout_s)
        return bool(response.get("succeeded")), int(response["header"]["revision"])

    async def read_and_count(
        self, compare: Sequence[dict[str, Any]], key: bytes, counted: tuple[bytes, bytes]
    ) -> tuple[Page, int] | None:
        """Read a key, and count the keys of a range, at the newest revision.

        Returns None if a comparison fails. Raises the errors of `read`.
        """
        start, end = map(encode_base64, counted)
        ranges = {"key": encode_base64(key)}, {"key": start, "range_end": end, "count_only": True}
        request = {"compare": compare, "success": [{"request_range": each} for each in ranges]}
        response = await self._call("/v3/kv/txn", request, is_read=True)
        if not response.get("succeeded"):
            return None
        found, counts = (each["response_range"] for each in response["responses"])
        items = [_item(kv) for kv in found.get("kvs", ())]
        return Page(int(response["header"]["revision"]), items), int(counts.get("count", 0))

    async def has_alarm(self) -> bool:
        """Whether etcd reports an error, such as a full quota. False if the user may not know."""
        with contextlib.suppress(EtcdRejected, LogUnavailable):
            status = await self._call("/v3/maintenance/status", {}, is_read=True)
            return bool(status.get("errors"))
        return False

    async def put(self, key: bytes, value: bytes) -> int:
        """Write a key and return its revision. For large values this costs half of a `txn`.

        Raises:
            LogUnavailable, EtcdRejected: Nothing was written.
            OutcomeUnknown: It may have been written, or may still be.
        """
        response = await self._call(
            "/v3/kv/put", {"key": encode_base64(key), "value": encode_base64(value)}
        )
        return int(response["header"]["revision"])

    async def delete(self, key: bytes, end: bytes) -> None:
        """Delete a key range in batches, so that no long transaction blocks other clients."""
        while True:
            response = await self._call(
                "/v3/kv/range",
                {
                    "key": encode_base64(key),
                    "range_end": encode_base64(end),
                    "limit": 1_000,
                    "keys_only": True,
                },
                is_read=True,
            )
            found = response.get("kvs")
            if not found:
                return
            last = b64decode(found[-1]["key"]) + b"\0"
            await self._call(
                "/v3/kv/deleterange", {"key": encode_base64(key), "range_end": encode_base64(last)}
            )

    async def call_kv(self, method: str, request: dict[str, Any]) -> dict[str, Any]:
        """Call a method of etcd's KV service, and return its response. Raises like `txn`."""
        return await self._call(f"/v3/kv/{method}", request, is_read=method == "range")

    async def grant_lease(self, ttl_s: int) -> int:
        """Create a lease with a TTL of `ttl_s` seconds and return its ID."""
        response = await self._call("/v3/lease/grant", {"TTL": ttl_s})
        return int(response["ID"])

    async def renew_lease(self, lease: int) -> bool:
        """Renew a lease. Return False if it has already expired."""
        response = await self._call("/v3/lease/keepalive", {"ID": str(lease)}, is_read=True)
        return int(response.get("result", response).get("TTL", 0)) > 0

    async def revoke_lease(self, lease: int) -> None:
        """Revoke a lease, which deletes the keys attached to it."""
        await self._call("/v3/lease/revoke", {"ID": str(lease)})

    async def compact(self, revision: int) -> None:
        """Discard etcd's history before `revision`."""
        with contextlib.suppress(EtcdCompacted):
            await self._call("/v3/kv/compaction", {"revision": str(revision)})

    async def watch(self, key: bytes, end: bytes, start: int) -> AsyncGenerator[Events]:
        """Yield the changes to a key range from revision `start`. The first batch is empty.

        A watch does not log in, because etcd reports an invalid token as a missing permission.
        Make a read before it.

        Raises:
            LogUnavailable, OutcomeUnknown: The connection broke; resume from the last event.
            EtcdCompacted: `start` was compacted or is in the future.
            EtcdRejected: etcd rejected or canceled the watch.
        """
        request = {
            "key": encode_base64(key),
            "range_end": encode_base64(end),
            "start_revision": start,
        }
        body = json.dumps({"create_request": {**request, "fragment": True}}).encode()
        endpoint = self._endpoints[0]
        try:
            connection = await endpoint.acquire()
        except LogUnavailable:
            self._fail_over(endpoint)
            raise
        try:
            async for line in connection.listen(
                "/v3/watch", body, _make_headers(self._login.token)
            ):
                if line:
                    yield _parse_events(_parse(line), start)
        except OutcomeUnknown, asyncio.CancelledError:
            self._fail_over(endpoint)
            raise
        finally:
            connection.close()
        raise LogUnavailable(f"etcd at {endpoint.address} closed the watch")

    # ------------------------------------------------------------- one request

    def _fail_over(self, endpoint: Endpoint) -> None:
        """Move a failed member to the end of the endpoint list."""
        if self._endpoints[0] is endpoint:
            self._endpoints.remove(endpoint)
            self._endpoints.append(endpoint)

    async def _request_token(self, password: Secret) -> str:
        user = self._access.user
        body = json.dumps({"name": user, "password": password.reveal()}).encode()
        # etcd rejects even this request if it has an invalid token.
        status, response = await self._send(
            "POST", "/v3/auth/authenticate", body, "", LOGIN_S, is_read=True
        )
        if status != _HTTP_OK or "token" not in response:
            raise EtcdRejected(
                f"etcd authentication failed for user `{user}`: {_reason(response)}",
                status=_UNAUTHENTICATED,
            )
        return str(response["token"])

    async def _call(
        self, path: str, message: dict[str, Any], *, is_read: bool = False, timeout_s: float = 0.0
    ) -> dict[str, Any]:
        body = json.dumps(message).encode()
        timeout_s = max(timeout_s, self._timeout_s)
        login = self._login
        if login.is_running:
            await login.wait(self._timeout_s)
        token = login.token
        status, response = await self._send("POST", path, body, token, timeout_s, is_read=is_read)
        if status != _HTTP_OK and any(phrase in _reason(response) for phrase in _TOKEN_ERRORS):
            # A token expires after a while, and is lost when etcd restarts.
            password = self._access.password
            if password is None:
                raise EtcdRejected(
                    "etcd requires a user name and a password: "
                    "set `etcd.user` and `etcd.password_file`",
                    status=_UNAUTHENTICATED,
                )
            login.replace(token, partial(self._request_token, password))
            await login.wait(self._timeout_s)
            status, response = await self._send(
                "POST", path, body, login.token, timeout_s, is_read=is_read
            )
        if status != _HTTP_OK:
            raise _failure(status, response, self.endpoint)
        return response

    async def _send(
        self, method: str, path: str, body: bytes, token: str, timeout_s: float, *, is_read: bool
    ) -> tuple[int, dict[str, Any]]:
        """Try each member until one responds. Stop after a write whose outcome is unknown."""
        self.request_count += 1
        failure: ReplicaError = LogUnavailable("etcd does not respond")
        for _ in self._endpoints:
            endpoint = self._endpoints[0]
            try:
                async with asyncio.timeout(timeout_s):
                    status, data = await endpoint.request(method, path, body, _make_headers(token))
                response = _parse(data)
                if status == _HTTP_OK or _is_rejection(status, response):
                    self.is_healthy = True
                    return status, response
                failure = _failure(status, response, str(endpoint.address))
            except TimeoutError:
                failure = OutcomeUnknown(f"etcd at {endpoint.address} does not respond")
            except (LogUnavailable, OutcomeUnknown) as error:
                failure = error
            except asyncio.CancelledError:  # The caller has a shorter timeout, and will try again.
                self._fail_over(endpoint)
                raise
            self.failure_count += 1
            self.is_healthy = False
            self._fail_over(endpoint)
            if isinstance(failure, OutcomeUnknown) and not is_read:
                raise failure
        raise LogUnavailable(failure.message) from failure


async def _responds(endpoint: Endpoint, token: str, timeout_s: float) -> bool:
    """Whether a member responds to a read in time. A rejection is a response too."""
    body = json.dumps({"key": encode_base64(b"\0")}).encode()
    try:
        async with asyncio.timeout(timeout_s):
            await endpoint.request("POST", "/v3/kv/range", body, _make_headers(token))
    except TimeoutError:
        return False
    return True


def _make_headers(token: str) -> dict[str, str]:
    return {"Authorization": token} if token else {}


def _parse(data: bytes) -> dict[str, Any]:
    try:
        response = json.loads(data)
    except ValueError:
        response = None
    return response if isinstance(response, dict) else {"message": data[:200].decode("latin-1")}


def _item(kv: dict[str, Any], *, is_deleted: bool = False) -> Item:
    value = b64decode(kv.get("value", ""))
    return Item(b64decode(kv["key"]), value, int(kv["mod_revision"]), is_deleted)


def _reason(response: dict[str, Any]) -> str:
    return str(response.get("message") or response.get("error") or "no reason given")


def _explain(reason: str) -> str:
    """Return the cause of a known error, or else `reason`."""
    return next((cause for phrase, cause in _CAUSES.items() if phrase in reason), reason)


def _is_rejection(status: int, response: dict[str, Any]) -> bool:
    if _COMMON_NAME_ERROR in _reason(response):
        return True
    return status == _HTTP_NOT_FOUND or response.get("code") in _REJECTION_CODES


def _failure(status: int, response: dict[str, Any], endpoint: str) -> ReplicaError:
    reason = _explain(_reason(response))
    code = response.get("code", 0)
    if code == _OUT_OF_RANGE:
        return EtcdCompacted(reason)
    if _is_rejection(status, response):
        return EtcdRejected(f"etcd at {endpoint} rejected the request: {reason}", status=code)
    # "No leader" is the only transient error that etcd returns before attempting the request.
    kind = LogUnavailable if "no leader" in reason else OutcomeUnknown
    return kind(f"etcd at {endpoint} is temporarily unavailable: {reason}")


def _parse_events(line: dict[str, Any], start: int) -> Events:
    if "result" not in line:
        error = line.get("error", line)
        raise EtcdRejected(f"etcd rejected the watch: {_reason(error)}")
    result = line["result"]
    revision = int(result["header"].get("revision", 0))
    if result.get("canceled"):
        if int(result.get("compact_revision", 0)):
            raise EtcdCompacted("the watched revision has been compacted")
        raise EtcdRejected(f"etcd canceled the watch: {result.get('cancel_reason', '')}")
    if result.get("created") and revision < start - 1:
        raise EtcdCompacted("etcd's revision decreased: it was restored from a backup")
    items = [
        _item(event["kv"], is_deleted=event.get("type") == "DELETE")
        for event in result.get("events", ())
    ]
    return Events(revision, items, not result.get("fragment", False))


# -- HTTP/1.1 keep-alive client for etcd's JSON-to-gRPC gateway.
# docs/development/decisions/0001-dependencies.md explains why gRPC is not used directly.


class HttpConnection:
    """One HTTP/1.1 connection to etcd, carrying one request at a time."""

    def __init__(
        self,
        address: Address,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        *,
        has_tls: bool,
    ) -> None:
        self._has_tls = has_tls
        self._address = address
        self._reader = reader
        self._writer = writer
        self._parser = httptools.HttpResponseParser(self)
        self._pieces: list[bytes] = []
        self._is_complete = True
        self._keeps_alive = True

    @classmethod
    async def open(cls, address: Address, tls: ssl.SSLContext | None) -> HttpConnection:
        """Connect to an etcd member.

        Raises:
            LogUnavailable: The connection or the TLS handshake failed.
        """
        try:
            async with asyncio.timeout(CONNECT_S):
                reader, writer = await asyncio.open_connection(
                    address.host, address.port, ssl=tls, limit=READ_BYTES
                )
        except TimeoutError as error:
            raise LogUnavailable(f"etcd at {address} does not respond") from error
        except OSError as error:  # Includes TLS errors.
            reason = _explain(error.strerror or str(error))
            if isinstance(error, ssl.SSLCertVerificationError):
                reason = f"its certificate is not trusted ({error.verify_message}); check "
                reason += "`etcd.tls_ca_file`, and that the certificate names this address"
            elif tls is not None and isinstance(error, ConnectionResetError):
                reason = "the TLS handshake was closed; if etcd does not use TLS, remove "
                reason += "`etcd.tls_ca_file`"
            raise LogUnavailable(f"cannot connect to etcd at {address}: {reason}") from error
        return cls(address, reader, writer, has_tls=tls is not None)

    @property
    def is_reusable(self) -> bool:
        """Whether the last request has finished and the connection is still open."""
        is_over = self._is_complete and self._keeps_alive
        return is_over and not self._reader.at_eof() and not self._writer.is_closing()

    def close(self) -> None:
        """Close the connection. Safe to call more than once."""
        with contextlib.suppress(OSError, RuntimeError):
            self._writer.close()

    async def request(
        self, method: str, path: str, body: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        """Send a request and return the response status and complete body.

        Raises:
            OutcomeUnknown: The connection broke while the request was in flight.
        """
        pieces: list[bytes] = []
        size_bytes = 0
        self._begin(method, path, body, headers)
        while not self._is_complete:
            piece = await self._read_body()
            pieces.append(piece)
            size_bytes += len(piece)
            if size_bytes > RESPONSE_BYTES_MAX:
                raise OutcomeUnknown(
                    f"the response from etcd at {self._address} exceeds {RESPONSE_BYTES_MAX >> 20} "
                    "MiB"
                )
        return self._parser.get_status_code(), b"".join(pieces)

    async def listen(self, path: str, body: bytes, headers: dict[str, str]) -> AsyncIterator[bytes]:
        """Send a POST request and yield the lines of its streaming response.

        Raises:
            OutcomeUnknown: The connection broke.
        """
        self._begin("POST", path, body, headers)
        pending: list[bytes] = []
        while not self._is_complete:
            piece = await self._read_body()
            first, *others = piece.split(b"\n")
            pending.append(first)
            for other in others:
                yield b"".join(pending)
                pending = [other]
        yield b"".join(pending)

    def on_body(self, data: bytes) -> None:
        """Receive a piece of the body from the parser."""
        self._pieces.append(data)

    def on_message_complete(self) -> None:
        """Receive the end of a response from the parser."""
        self._is_complete = self._parser.get_status_code() >= _HTTP_OK
        self._keeps_alive = self._parser.should_keep_alive()

    def _begin(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> None:
        # Without `Accept`, etcd takes the CN of its own certificate as the user, instead of
        # requesting a token.
        fields = {"Host": self._address, "Content-Type": _JSON, "Accept": _JSON, **headers}
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        head = f"{method} {path} HTTP/1.1\r\n{lines}Content-Length: {len(body)}\r\n\r\n"
        if self._writer.is_closing():
            raise self._broken(None)
        self._is_complete = False
        self._writer.write(head.encode() + body)

    async def _read_body(self) -> bytes:
        """Wait for more of the response, and return the part that belongs to its body."""
        try:
            data = await self._reader.read(READ_BYTES)
            if not data:
                raise self._broken(None)
            self._parser.feed_data(data)
        except (OSError, httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise self._broken(error) from error
        body = b"".join(self._pieces)
        self._pieces.clear()
        return body

    def _broken(self, error: Exception | None) -> OutcomeUnknown:
        reason = _explain(str(error or "")) or "closed"
        has_responded = self._parser.get_status_code() != 0
        if not has_responded and not self._has_tls:
            reason += "; if etcd uses TLS, set `etcd.tls_ca_file`"
        return OutcomeUnknown(f"lost the connection to etcd at {self._address}: {reason}")


class Endpoint:
    """Pool of idle connections to one etcd member."""

    def __init__(self, address: Address, tls: ssl.SSLContext | None) -> None:
        self.address = address
        self._tls = tls
        self._idle: list[HttpConnection] = []
        self._keeps_idle = True

    async def request(
        self, method: str, path: str, body: bytes, headers: dict[str, str]
    ) -> tuple[int, bytes]:
        """Send a request on a pooled connection and return the status and body.

        On failure or cancellation the connection is closed instead of reused.

        Raises:
            LogUnavailable: The request was not sent.
            OutcomeUnknown: The connection broke while the request was in flight.
        """
        connection = await self.acquire()
        try:
            response = await connection.request(method, path, body, headers)
        except BaseException:
            connection.close()
            raise
        if self._keeps_idle and connection.is_reusable and len(self._idle) < IDLE_COUNT_MAX:
            self._idle.append(connection)
        else:
            connection.close()
        return response

    async def acquire(self) -> HttpConnection:
        """Return an idle or new connection, which the caller must close.

        Raises:
            LogUnavailable: The member is unreachable.
        """
        while self._idle:
            connection = self._idle.pop()
            if connection.is_reusable:
                return connection
            connection.close()
        return await HttpConnection.open(self.address, self._tls)

    def close(self) -> None:
        """Close idle connections now, and busy ones when their response arrives."""
        self._keeps_idle = False
        while self._idle:
            self._idle.pop().close()

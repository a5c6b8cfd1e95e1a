"""The asyncio client of the KV store, with failover, retries and exactly-once writes.

A session deduplicates retried writes. Every call ends within its timeout with a result, a rejection
or `OutcomeUnknown`. A write that may have been applied is never reported as failed.

    async with Client(["127.0.0.1:3001", "127.0.0.1:3002"]) as client:
        await client.put("k", b"v")
        async for change in client.watch("k", prefix=True): ...
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Self, cast

from neuro.kvstore.client.connection import ClientConnection, Message
from neuro.kvstore.client.retry import (
    PAUSE_MS_MAX,
    PAUSE_MS_MIN,
    TIMEOUT_MS,
    WATCH_SILENCE_S,
    Attempts,
    ConnectionLost,
    MemberSilent,
    WatchCursor,
    check_serves,
)
from neuro.kvstore.client_protocol.errors import (
    ClientError,
    OutcomeUnknown,
    RequestTimeout,
    SessionExpired,
)
from neuro.kvstore.client_protocol.request_limits import check_value
from neuro.util.units import Address, parse_address

if TYPE_CHECKING:
    import ssl
    from types import TracebackType

    from neuro.kvstore.client_protocol.member_status import MemberStatus

WRITES_IN_FLIGHT_MAX: Final = 100
"""Concurrent writes per client. Below the number of results that a session retains."""
READS: Final = frozenset(
    {"get", "scan", "lease_list", "lease_show", "status", "health", "members", "alarms"}
)
_WITHOUT_LEADER: Final = frozenset({"status", "alarms", "snapshot_take"})
"""Operations that a member serves without a leader."""


class Client:
    """KV store client that uses one member at a time and fails over to the others."""

    def __init__(
        self,
        endpoints: Sequence[str | Address],
        *,
        timeout_ms: int = TIMEOUT_MS,
        tls: ssl.SSLContext | None = None,
        fails_fast: bool = False,
    ) -> None:
        """Create a client. It connects on the first request.

        Args:
            endpoints: Client addresses of one or more members.
            timeout_ms: Time limit for each call, including its retries.
            tls: TLS context, for members that require client certificates.
            fails_fast: For short-lived programs. Give up as soon as no endpoint accepts
                connections, and check that a member has a leader before sending it a request.
        """
        self._fails_fast = fails_fast
        self._endpoints = [
            item if isinstance(item, Address) else parse_address(item) for item in endpoints
        ]
        self._timeout_ms = timeout_ms
        self._tls = tls
        self._preferred = 0
        self._connections: dict[Address, ClientConnection] = {}
        self._connecting: defaultdict[Address, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._session = 0
        self._opening = asyncio.Lock()
        self._sequence = 0
        self._in_flight: set[int] = set()
        self._write_slots = asyncio.Semaphore(WRITES_IN_FLIGHT_MAX)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. The session is left to expire."""
        while self._connections:
            _, connection = self._connections.popitem()
            await connection.close()

    async def call(self, op: str, **arguments: Any) -> Message:
        """Run a KV API operation without a session, retrying only when that is safe.

        Raises:
            ClientError: See `neuro.kvstore.client_protocol.errors`.
        """
        return await self._run({"op": op, **arguments}, is_repeatable=op in READS)

    async def write(self, op: str, **arguments: Any) -> Message:
        """Run a write operation in this client's session, so that retries apply it only once.

        Raises:
            OutcomeUnknown: The call timed out or the session expired after the write was sent.
            ClientError: See `neuro.kvstore.client_protocol.errors`.
        """
        async with self._write_slots:
            session = self._session or await self._open_session(0)
            try:
                return await self._write_once(session, op, arguments)
            except SessionExpired:
                # This is raised only if the write cannot have been applied in the old session.
                session = await self._open_session(session)
                return await self._write_once(session, op, arguments)

    async def _write_once(self, session: int, op: str, arguments: dict[str, Any]) -> Message:
        self._sequence += 1
        sequence = self._sequence
        self._in_flight.add(sequence)
        try:
            message = {"op": op, **arguments, "session": session, "sequence": sequence}
            message["acknowledged"] = min(self._in_flight)
            return await self._run(message, is_repeatable=True)
        finally:
            self._in_flight.discard(sequence)

    async def _open_session(self, expired: int) -> int:
        async with self._opening:
            if self._session == expired:
                try:
                    response = await self._run({"op": "session_open"}, is_repeatable=True)
                except OutcomeUnknown as error:
                    # An extra session is harmless, and no write has been sent.
                    raise RequestTimeout(error.message, remote_code="request_timeout") from error
                self._session = int(response["session"])
            return self._session

    async def _run(self, message: Message, *, is_repeatable: bool) -> Message:
        attempts = Attempts(self._endpoints, self._preferred, is_repeatable=is_repeatable)
        is_read = message["op"] in READS
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._timeout_ms / 1_000
        while (left_s := deadline_s - loop.time()) > 0:
            try:
                response = await self._attempt(attempts, message, left_s)
            except ClientError as error:
                if attempts.attempt_timeout_s(left_s) == left_s and attempts.is_inconclusive(
                    error, left_s
                ):
                    break
                self._check_retry(attempts, error, is_read=is_read)
                if self._fails_fast and attempts.is_exhausted:
                    break
            else:
                self._prefer(attempts.endpoint)
                return response
            await asyncio.sleep(min(attempts.pause_ms / 1_000, max(0.0, deadline_s - loop.time())))
        raise attempts.explain(self._timeout_ms, is_read=is_read)

    async def _attempt(self, attempts: Attempts, message: Message, left_s: float) -> Message:
        endpoint = attempts.endpoint
        deadline_s = asyncio.get_running_loop().time() + left_s
        is_sent = False
        try:
            async with asyncio.timeout(attempts.attempt_timeout_s(left_s)) as limit:
                connection = await self._connect(endpoint)
                is_local = message["op"] in _WITHOUT_LEADER or message.get("local")
                if self._fails_fast and not is_local:
                    status = await connection.request({"op": "status"})
                    check_serves(endpoint, cast("MemberStatus", status))
                if not attempts.is_repeatable:
                    await connection.ping()
                    limit.reschedule(deadline_s)
                is_sent = True
                return await connection.request(message)
        except TimeoutError:
            text = (
                f"`{endpoint}` {'did not respond to the request' if is_sent else 'is unresponsive'}"
            )
            raise MemberSilent(text, is_certain=not is_sent) from None

    def _check_retry(self, attempts: Attempts, error: ClientError, *, is_read: bool) -> None:
        """Return if the request should be retried; otherwise raise the error for the caller."""
        is_expired = isinstance(error, SessionExpired)
        if attempts.may_retry(error):
            return
        if is_read or not attempts.may_have_effect:
            raise error
        if is_expired or isinstance(error, ConnectionLost):
            raise OutcomeUnknown(error.message, remote_code="outcome_unknown") from error
        raise error

    async def _connect(self, endpoint: Address) -> ClientConnection:
        connection = self._connections.get(endpoint)
        if connection is not None and connection.is_open:
            return connection
        async with self._connecting[endpoint]:
            connection = self._connections.get(endpoint)
            if connection is None or not connection.is_open:
                if connection is not None:
                    await connection.close()
                connection = await ClientConnection.open(endpoint, self._tls)
                self._connections[endpoint] = connection
            return connection

    def _prefer(self, endpoint: Address) -> None:
        if endpoint in self._endpoints:
            self._preferred = self._endpoints.index(endpoint)

    async def put(self, key: str, value: bytes, *, lease: int = 0) -> Message:
        """Set a key, optionally attached to a lease, and return its new revisions."""
        return await self.write("put", key=key, value=check_value(value), lease=lease)

    async def get(self, key: str, *, local: bool = False) -> Message:
        """Return a key's value and revisions. A `local` read may be stale.

        Raises:
            KeyNotFound: The key does not exist.
        """
        return await self.call("get", key=key, local=local)

    async def delete(self, key: str, *, prefix: bool = False) -> int:
        """Delete a key, or all keys with a prefix, and return the number deleted.

        Raises:
            KeyNotFound: The key does not exist.
        """
        deleted = 0
        while True:
            response = await self.write("delete", key=key, prefix=prefix)
            deleted += int(response["deleted"])
            if not response["more"]:
                return deleted

    async def cas(self, key: str, value: bytes, *, lease: int = 0, **expected: Any) -> Message:
        """Compare and swap: set a key only if its current state matches `expected`.

        Args:
            expected: `expected_revision=N` (0 means absent) or `expected=BYTES`.

        Raises:
            CompareFailed: The key does not match.
        """
        return await self.write("cas", key=key, value=check_value(value), lease=lease, **expected)

    async def txn(
        self,
        compares: Sequence[Message],
        then: Sequence[Message],
        otherwise: Sequence[Message] = (),
    ) -> Message:
        """Atomically run `then` if all comparisons hold, and `otherwise` if not."""
        branches = {"then": list(then), "else": list(otherwise)}
        return await self.write("txn", compares=list(compares), **branches)

    async def scan(self, prefix: str = "", *, page_size: int = 500) -> AsyncIterator[Message]:
        """Yield the keys with a prefix in order, all read at one revision."""
        after, revision = "", 0
        while True:
            page = await self.call(
                "scan", prefix=prefix, after=after, limit=page_size, revision=revision
            )
            for item in page["items"]:
                yield item
            if not page["more"]:
                return
            revision, after = page["revision"], page["items"][-1]["key"]

    async def stream(self, op: str, *, silence_s: float) -> AsyncIterator[Message]:
        """Yield the events of a streaming operation from the first member that responds.

        Raises:
            ConnectionLost: The connection ended, or no event arrived for `silence_s`.
        """
        await self.call("status")
        endpoint = self._endpoints[self._preferred]
        try:
            async with asyncio.timeout(silence_s):
                connection = await self._connect(endpoint)
            number = connection.open_stream({"op": op})
            while True:
                async with asyncio.timeout(silence_s):
                    event = await connection.next_event(number)
                yield event
        except TimeoutError:
            raise MemberSilent(f"`{endpoint}` has stopped responding") from None

    async def watch(
        self,
        key: str,
        *,
        prefix: bool = False,
        from_revision: int = 0,
        previous: bool = False,
        on_outage: Callable[[ClientError], None] | None = None,
    ) -> AsyncIterator[Message]:
        """Yield each change once and in order, resuming across disconnects and member failures.

        Args:
            key: Key or key prefix to watch.
            prefix: Whether `key` is a prefix.
            from_revision: First revision to report; 0 starts with the next change.
            previous: Whether to include the previous value.
            on_outage: Called once each time that no member can continue the watch.

        Raises:
            Compacted: The revision was compacted. Read the keys again and watch from there.
        """
        message = {"op": "watch", "key": key, "prefix": prefix, "previous": previous}
        cursor = WatchCursor(from_revision)
        attempts = Attempts(self._endpoints, self._preferred, is_repeatable=True)
        has_begun = is_reported = False
        while True:
            endpoint = attempts.endpoint
            try:
                # Use a dedicated connection, so that a slow reader blocks no other request.
                async with asyncio.timeout(attempts.attempt_timeout_s(self._timeout_ms / 1_000)):
                    connection = await ClientConnection.open(endpoint, self._tls)
                try:
                    number = connection.open_stream(
                        {**message, "from_revision": cursor.next_revision}
                    )
                    while True:
                        async with asyncio.timeout(WATCH_SILENCE_S):
                            event = await connection.next_event(number)
                        has_begun, is_reported = True, False
                        for change in cursor.advance(event):
                            yield change
                        attempts = Attempts(
                            self._endpoints, self._index_of(endpoint), is_repeatable=True
                        )
                finally:
                    await connection.close()
            except TimeoutError:
                attempts.may_retry(MemberSilent(f"`{endpoint}` stopped responding"))
            except ClientError as error:
                if not attempts.may_retry(error):
                    raise
            if not has_begun and attempts.is_exhausted:
                raise attempts.explain(self._timeout_ms, is_read=True)
            if on_outage is not None and not is_reported and attempts.pause_ms > PAUSE_MS_MIN:
                is_reported = True
                on_outage(attempts.explain(self._timeout_ms, is_read=True))
            cursor.resume()
            await asyncio.sleep(max(attempts.pause_ms, PAUSE_MS_MAX // 10) / 1_000)

    def _index_of(self, endpoint: Address) -> int:
        return self._endpoints.index(endpoint) if endpoint in self._endpoints else 0

"""HTTP handler for PUT, GET, HEAD and DELETE of objects under /cache/.

It authorizes writes, evaluates preconditions and selects the headers to store. Keys are only hashed
and compared, never used as file names. There is no heuristic freshness: an object without max-age
stays until it is replaced, deleted or evicted. The edge engine serves fresh hits itself.

A node without peers writes to its cache directly. In a cluster, `object_cluster` does the writing.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import mimetypes
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.abi import calls, constants
from neuro.abi.constants import Outcome
from neuro.cluster.metadata.object_table import ObjectRecord, Preconditions, WriteOutcome
from neuro.edge.peers.node_requests import parse_position
from neuro.engine.cache.http_messages import TIME_MAX_S, CacheRequest, StoredResponse
from neuro.engine.cache.reply import Reply, build_reply
from neuro.engine.http.bearer_auth import Tokens
from neuro.engine.http.caching import CacheStatus, explicit_lifetime_s, response_directives
from neuro.engine.http.dates import format_date
from neuro.engine.http.headers import Headers, split_list
from neuro.engine.http.hostname_classification import is_direct
from neuro.engine.http.proxying import is_client_claim
from neuro.engine.storage.object_head import SECONDS_MAX as TIME_NEVER
from neuro.engine.synthetic_responses import send_text, text_headers
from neuro.errors import ObjectTooLarge, SlabFull, UpstreamError
from neuro.features.objects.object_cluster import POSITION_HEADER, Written
from neuro.features.objects.object_replica import make_staged_key
from neuro.features.objects.stored_objects import (
    VERSION_HEADER,
    ObjectUnavailable,
    format_etag,
    make_head,
    make_version,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.edge.origins.client import UpstreamResponse
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.headers import Header
    from neuro.engine.settings import ObjectApiSettings
    from neuro.engine.storage import ObjectStore
    from neuro.features.objects.object_cluster import ObjectCluster
    from neuro.native import Fill, Object
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

_FORWARDED_HEADERS: Final = (
    b"range",
    b"if-range",
    b"if-match",
    b"if-none-match",
    b"if-modified-since",
)
_PEER_HOP_HEADERS: Final = (b"connection", b"content-length", b"cache-status", b"neurocache-peer")
_REDIRECT_MARKER: Final = constants.REDIRECT_MARKER
"""The query parameter that prevents a second redirect; see zig/src/rules/peer_redirect.zig."""

ALLOW: Final = b"GET, HEAD, PUT, DELETE, OPTIONS"

STORED_HEADERS: Final = (
    b"Content-Type",
    b"Content-Encoding",
    b"Content-Language",
    b"Content-Disposition",
    b"Cache-Control",
    b"Link",
)
"""PUT headers that are stored and returned by GET. Set-Cookie, CORS and framing headers are
excluded, so that an object cannot set policy for the host that serves it.
"""

_SITE_WRITE_DENIED: Final = (
    "Write denied: this node serves a site, so writes require `Authorization: Bearer TOKEN`. The "
    "token is in the file `token` in the data directory, or in the file given by `--token-file "
    "FILE`. To allow local writes without a token, start the node with `--local-writes`"
)
_REMOTE_WRITE_DENIED: Final = (
    "Write denied: without a token, writes are accepted only directly from the node's own host, "
    "addressed to `localhost` or an IP address. To allow remote writes, start the node with "
    "`--token-file FILE`"
)
_FORM: Final = b"application/x-www-form-urlencoded"
_load_types: Final = functools.cache(mimetypes.MimeTypes)  # The same table on every host.
KEY_BYTES_MAX: Final = 2_048
"""Longest key. Percent-encoded once more, it still fits in the request line to a peer."""
MEMORY_BYTES_MAX: Final = 262_144
"""Largest upload that is buffered in memory, in bytes."""

READ_ATTEMPTS_MAX: Final = 16
"""How often a read starts over because the object was replaced while it was being requested."""
PENDING_HEADER: Final = b"NeuroCache-Pending-Nodes"

_UNCONDITIONAL: Final = Preconditions()
_NOT_FOUND: Final = "No object is stored under this key"
_PRECONDITION_FAILED: Final = "The stored object does not meet the precondition"
_EXPIRES_AT_ONCE: Final = (
    "The object would expire at once, because its Cache-Control has a max-age or s-maxage that is "
    "0 or invalid. To keep the object and make browsers revalidate it, use `no-cache`"
)
_WRITE_ERRORS: Final[dict[int, tuple[int, str]]] = {
    WriteOutcome.NOT_FOUND: (404, _NOT_FOUND),
    WriteOutcome.PRECONDITION_FAILED: (412, _PRECONDITION_FAILED),
    WriteOutcome.TABLE_FULL: (507, "The cluster has too many objects; delete some first"),
}

_SPOOL_KEY: Final = b"spool:"  # Unreachable: client keys start with http://, cache: or vary:.


class _DigestError(Exception):
    """The digest that an upload states is malformed or wrong."""


class ObjectApi:
    """Handler for /cache/ on hosts that have no site or are listed in `objects.hosts`."""

    def __init__(
        self,
        store: ObjectStore,
        settings: ObjectApiSettings,
        clock: Clock,
        cluster: ObjectCluster | None,
        serves_sites: Callable[[], bool],
    ) -> None:
        self._store = store
        self._settings = settings
        given = () if settings.token is None else (settings.token,)
        self._tokens = Tokens(own=settings.node_token, given=given)
        self._clock = clock
        self.cluster = cluster
        self._serves_sites = serves_sites

    async def handle(self, exchange: ClientExchange) -> None:
        """Serve one object API request."""
        try:
            await self._dispatch(exchange)
        except ObjectUnavailable as error:
            self._send_text(exchange, 503, error.message, (b"Retry-After", b"1"))

    async def _dispatch(self, exchange: ClientExchange) -> None:
        method = exchange.request.method
        if self._store.is_detached:
            self._send_restarting(exchange)
        elif method in (b"GET", b"HEAD"):
            await self._read(exchange)
        elif method == b"OPTIONS":
            header_lines = [(b"Allow", ALLOW)]
            headers = text_headers(self._clock.wall_s(), CacheStatus(), header_lines)
            exchange.start(204, headers, length=None, outcome=Outcome.OBJECT_API)
        elif method not in (b"PUT", b"DELETE"):
            self._send_text(
                exchange, 405, "Method not allowed: use GET, HEAD, PUT or DELETE", (b"Allow", ALLOW)
            )
        elif self._authorize_write(exchange):
            if b"if-unmodified-since" in exchange.headers and b"if-match" not in exchange.headers:
                self._send_text(exchange, 400, "If-Unmodified-Since is not supported: use If-Match")
            elif method == b"PUT":
                await self._put(exchange)
            else:
                await self._delete(exchange)

    # -------------------------------------------------------------- reading

    async def _read(self, exchange: ClientExchange) -> None:
        request, cluster = exchange.request, self.cluster
        if cluster is None or cluster.replica.is_standalone:
            if not await self._send_copy(exchange, self._find(request.key)):
                self._send_text(exchange, 404, _NOT_FOUND)
            return
        replica = cluster.replica
        position = parse_position(exchange.headers) if request.is_from_node else 0
        await replica.wait(lambda: replica.is_current and replica.position >= position)
        if not request.is_from_node:
            await self._read_anywhere(exchange, cluster)
        elif not await self._send_copy(exchange, replica.acquire(request.key, is_access=True)):
            # The recovery scan may not have reached the copy yet.
            status = 404 if replica.is_checked or not cluster.find_record(request.key) else 503
            self._send_text(exchange, status, "", (POSITION_HEADER, b"%d" % replica.position))

    async def _read_anywhere(self, exchange: ClientExchange, cluster: ObjectCluster) -> None:
        key = exchange.request.key
        values = ((name, exchange.headers.combined(name)) for name in _FORWARDED_HEADERS)
        lines = [(name, value) for name, value in values if value is not None]
        for _ in range(READ_ATTEMPTS_MAX):
            record = cluster.find_record(key)
            if await self._send_copy(exchange, cluster.replica.acquire(key, is_access=True)):
                return
            if (found := await cluster.read(exchange, lines)) is not None:
                if found.redirect_url:
                    found.response.close()
                    self._redirect(exchange, found.redirect_url)
                else:
                    await _relay(exchange, found.node, found.response)
                return
            if cluster.find_record(key) == record:
                self._send_text(exchange, 404, _NOT_FOUND)
                return
        raise ObjectUnavailable("The object is being replaced too often")

    def _redirect(self, exchange: ClientExchange, public_url: bytes) -> None:
        """Send the client to a holder. The redirect is not cacheable, because objects move."""
        target = exchange.request.target
        location = public_url + target + (b"&" if b"?" in target else b"?") + _REDIRECT_MARKER
        exchange.reason = "peer-redirect"
        status = CacheStatus(detail=exchange.reason.encode("ascii"))
        headers = text_headers(self._clock.wall_s(), status, [(b"Location", location)])
        exchange.send_bytes(307, headers, b"", outcome=Outcome.OBJECT_API)

    async def _send_copy(self, exchange: ClientExchange, found: Object | None) -> bool:
        """Respond from a pinned copy, and release it. Returns False if there is no usable one."""
        if found is None:
            return False
        try:
            is_fresh = found.expires > self._clock.wall_s()
            if not is_fresh or not await self._store.transfers.verify(found):
                return False
            # If-None-Match leads to a 304 below.
            if not Preconditions(_read_preconditions(exchange).match).hold(found.etag):
                self._send_text(exchange, 412, _PRECONDITION_FAILED)
                return True
            stored = StoredResponse.from_object(found)
            request = CacheRequest(exchange.request.method, stored.key, exchange.headers)
            reply = build_reply(request, stored, self._clock.wall_s())
            _send_reply(exchange, reply, found.handle)
            return True
        finally:
            found.release()

    def _find(self, key: bytes) -> Object | None:
        found = self._store.slab.acquire(key)
        if found is not None and found.expires <= self._clock.wall_s():
            found.release()
            self._store.delete(key)
            return None
        return found

    def _find_etag(self, key: bytes) -> bytes | None:
        """Return the ETag of the local object, or None if it does not exist."""
        found = self._find(key)
        if found is None:
            return None
        etag = found.etag
        found.release()
        return etag

    # -------------------------------------------------------------- writing

    def _authorize_write(self, exchange: ClientExchange) -> bool:
        """Return True if the client may write. Otherwise send an error response.

        Source: docs/development/decisions/0021.
        """
        if self._tokens.authorizes(exchange.headers.get_single(b"authorization")):
            return True
        token = self._settings.token
        is_open = self._settings.config.local_writes or (token is None and not self._serves_sites())
        if is_open and exchange.request.peer_is_loopback and _came_directly(exchange):
            return True
        if token is None:
            self._send_text(
                exchange, 403, _SITE_WRITE_DENIED if self._serves_sites() else _REMOTE_WRITE_DENIED
            )
            return False
        self._send_text(
            exchange,
            401,
            "Missing or invalid token: writes require `Authorization: Bearer TOKEN`",
            (b"WWW-Authenticate", b'Bearer realm="neurocache"'),
        )
        return False

    async def _put(self, exchange: ClientExchange) -> None:
        rejection = self._validate_put(exchange)
        if rejection is not None:
            self._send_text(exchange, *rejection)
            return
        conditions = _read_preconditions(exchange)
        if await self._would_fail(exchange.request.key, conditions):
            self._send_text(exchange, 412, _PRECONDITION_FAILED)
            return
        upload = Upload(self._store, self._settings.object_bytes_max)
        try:
            await upload.receive(exchange.read_body(), _read_digests(exchange.headers))
            await self._publish(exchange, upload, conditions)
        except _DigestError as error:
            self._send_text(exchange, 400, str(error))
        except ObjectTooLarge as error:
            limit = error.bytes_max or self._settings.object_bytes_max
            self._send_text(exchange, 413, f"Object too large: the limit is {limit} bytes")
        except SlabFull:
            self._send_text(
                exchange, 507, "Not enough free cache space for this object; try again later"
            )
        finally:
            upload.close()

    async def _find_cluster(self) -> ObjectCluster | None:
        """Wait until this node can write, and return None if it has no peers to write to."""
        if self.cluster is None:
            return None
        replica = self.cluster.replica
        if replica.is_current and replica.is_standalone:
            return None
        await replica.wait(
            lambda: replica.is_imported or (replica.is_current and replica.is_standalone)
        )
        return None if replica.is_standalone else self.cluster

    async def _would_fail(self, key: bytes, conditions: Preconditions) -> bool:
        """Whether the preconditions of a PUT fail even before its body is received."""
        if (cluster := await self._find_cluster()) is None:
            return conditions != _UNCONDITIONAL and not conditions.hold(self._find_etag(key))
        cluster.replica.check_capacity()
        return await cluster.would_fail(key, conditions)

    def _validate_put(self, exchange: ClientExchange) -> tuple[int, str] | None:
        request = exchange.request
        key_bytes = len(request.key) - len(b"cache:/cache/")
        if key_bytes <= 0:
            return 400, "Missing object key: send the PUT to /cache/KEY"
        if key_bytes > KEY_BYTES_MAX:
            return 414, f"Object key too long: the limit is {KEY_BYTES_MAX} bytes"
        if b"content-range" in exchange.headers:
            return 400, "PUT with Content-Range is not supported (RFC 9110 section 14.5)"
        if _find_lifetime_s(exchange.headers, self._clock.wall_s()) == 0:
            return 400, _EXPIRES_AT_ONCE
        limit = self._settings.object_bytes_max
        if request.content_length is not None and request.content_length > limit:
            return 413, f"Object too large: the limit is {limit} bytes"
        return None

    async def _publish(
        self, exchange: ClientExchange, upload: Upload, conditions: Preconditions
    ) -> None:
        key, etag = exchange.request.key, upload.etag
        cluster = await self._find_cluster()
        now_s = self._clock.wall_s()
        version = make_version() if cluster is None else cluster.make_version(key)
        headers = self._build_headers(exchange, etag, version, now_s)
        lifetime = _find_lifetime_s(headers, now_s)
        expires = TIME_NEVER if lifetime is None else min(now_s + lifetime, TIME_MAX_S)
        fill_key = key if cluster is None else make_staged_key(key, version)
        head = make_head(headers, now_s, expires)
        fill = await self._store.begin_async(fill_key, head, upload.length)
        try:
            await upload.copy_into(fill)
            upload.close()
            if await self._find_cluster() is not cluster:
                raise ObjectUnavailable("Nothing was changed: this node has just got a peer")
        except BaseException:
            fill.abort()
            raise
        if cluster is not None:
            record = ObjectRecord(version, etag, upload.length, expires, 0, ())
            written = await cluster.put(key, record, fill, conditions)
        else:
            written = self._put_locally(key, fill, conditions)
        if cluster is not None or await self._make_durable(exchange):
            lines = [(b"ETag", etag), (VERSION_HEADER, version)]
            self._send_written(exchange, written, b"stored", lines)

    def _put_locally(self, key: bytes, fill: Fill, conditions: Preconditions) -> Written:
        current = self._find_etag(key)
        if not conditions.hold(current):
            fill.abort()
            return Written(WriteOutcome.PRECONDITION_FAILED)
        stored = fill.publish()
        stored.confirm()
        stored.release()
        return Written(WriteOutcome.REPLACED if current else WriteOutcome.CREATED)

    def _send_written(
        self, exchange: ClientExchange, written: Written, detail: bytes, lines: list[Header]
    ) -> None:
        nodes = b", ".join(b"%d" % node for node in written.pending)
        pending = [(PENDING_HEADER, nodes)] if nodes else []
        if written.outcome in _WRITE_ERRORS:
            self._send_text(exchange, *_WRITE_ERRORS[written.outcome], *pending)
            return
        date, status = format_date(self._clock.wall_s()), CacheStatus(detail=detail).to_bytes()
        lines = [(b"Date", date), *lines, (b"Cache-Status", status), *pending]
        if written.outcome == WriteOutcome.CREATED:
            lines.append((b"Location", exchange.request.target))
            exchange.start(201, Headers(lines), length=0, outcome=Outcome.OBJECT_API)
        else:
            exchange.start(204, Headers(lines), length=None, outcome=Outcome.OBJECT_API)

    def _build_headers(
        self, exchange: ClientExchange, etag: bytes, version: bytes, now_s: int
    ) -> Headers:
        given = exchange.headers
        header_lines = [
            (name, value)
            for name in STORED_HEADERS
            for value in given.get_all(name)
            if name != b"Content-Type"
        ]
        return Headers(
            (
                (b"Date", format_date(now_s)),
                (b"Content-Type", _content_type(exchange)),
                *header_lines,
                (b"ETag", etag),
                (b"Last-Modified", format_date(now_s)),
                (b"Accept-Ranges", b"bytes"),
                (b"X-Content-Type-Options", b"nosniff"),
                (VERSION_HEADER, version),
            )
        )

    async def _delete(self, exchange: ClientExchange) -> None:
        key, conditions = exchange.request.key, _read_preconditions(exchange)
        if (cluster := await self._find_cluster()) is not None:
            self._send_written(exchange, await cluster.delete(key, conditions), b"deleted", [])
            return
        current = self._find_etag(key)
        if not conditions.hold(current):
            self._send_text(exchange, 412, _PRECONDITION_FAILED)
            return
        # Delete even if nothing was found: the recovery scan may not have reached the object.
        self._store.delete(key)
        if await self._make_durable(exchange):
            outcome = WriteOutcome.DELETED if current else WriteOutcome.NOT_FOUND
            self._send_written(exchange, Written(outcome), b"deleted", [])

    async def _make_durable(self, exchange: ClientExchange) -> bool:
        """Sync so that no older object survives a crash. On failure, send 500 and return False."""
        if self._store.is_detached:
            self._send_restarting(exchange)
            return False
        try:
            await self._store.make_durable()
        except OSError as error:
            _log.error("cannot write an object deletion to disk", extra={"reason": str(error)})
            self._send_text(
                exchange, 500, "The change was applied, but could not be written to disk"
            )
            return False
        return True

    def _send_restarting(self, exchange: ClientExchange) -> None:
        """Reject a request that reached the old process after a restart took the cache from it."""
        text = "The node has restarted; send the request again"
        self._send_text(exchange, 503, text, (b"Retry-After", b"0"))

    def _send_text(
        self, exchange: ClientExchange, status: int, text: str, *header_lines: Header
    ) -> None:
        send_text(
            exchange,
            status,
            text,
            now_s=self._clock.wall_s(),
            extra_headers=header_lines,
            outcome=Outcome.OBJECT_API,
        )


async def _relay(exchange: ClientExchange, node: int, response: UpstreamResponse) -> None:
    exchange.reason = f"peer-{node}"
    with response:
        try:
            await _send_verified(exchange, response)
        except UpstreamError as error:
            _log.info("peer request failed", extra={"peer": node, "reason": str(error)})
            exchange.abort()


async def _send_verified(exchange: ClientExchange, response: UpstreamResponse) -> None:
    """Send a peer's response. The end of a complete object is withheld unless it matches its ETag.

    Raises:
        UpstreamError: The body is incomplete or wrong.
    """
    status, headers = response.status, response.headers.without(*_PEER_HOP_HEADERS)
    cache_status = b"NeuroCache; fwd=uri-miss; detail=" + exchange.reason.encode("ascii")
    headers = headers.append(b"Cache-Status", cache_status)
    length = response.content_length
    if exchange.request.method == b"HEAD" or not length:
        exchange.send_headers(status, headers, length=length, outcome=Outcome.OBJECT_API)
        return
    exchange.start(status, headers, length=length, outcome=Outcome.OBJECT_API)
    digest = hashlib.sha256()
    while block := await response.read():
        digest.update(block)
        length -= len(block)
        is_complete = status == HTTPStatus.OK and not length
        if is_complete and format_etag(digest.digest()) != headers.get_single(b"etag"):
            raise UpstreamError("the object does not match its ETag")
        await exchange.write(block)
    exchange.finish()


def _read_preconditions(exchange: ClientExchange) -> Preconditions:
    """Parse If-Match and If-None-Match. Only the latter compares weakly (RFC 9110 section 13.1)."""
    match, none_match = map(exchange.headers.combined, (b"if-match", b"if-none-match"))
    return Preconditions(
        None if match is None else list(split_list(match)),
        None if none_match is None else [tag.removeprefix(b"W/") for tag in split_list(none_match)],
    )


def _find_lifetime_s(given: Headers, now_s: int) -> int | None:
    """Return the TTL that the Cache-Control header of an upload sets, if any."""
    values = given.get_all(b"cache-control")
    return _parse_lifetime_s(tuple(values), now_s) if values else None


@functools.lru_cache(maxsize=1)  # A client sends many uploads with the same value.
def _parse_lifetime_s(values: tuple[bytes, ...], now_s: int) -> int | None:
    headers = Headers((b"Cache-Control", value) for value in values)
    return explicit_lifetime_s(headers, response_directives(headers, ()), now_s)


def _read_digests(headers: Headers) -> set[tuple[str, bytes]]:
    """Return the strongest algorithm and its digest from each integrity header (RFC 9530).

    Unknown algorithms are ignored, as section 2 allows.

    Raises:
        _DigestError: A header names a known algorithm, but is malformed.
    """
    digests = set()
    for name in (b"Content-Digest", b"Repr-Digest"):
        if (value := headers.combined(name)) is None:
            continue
        if (found := calls.find_digest(200, [(name, value)])) is not None:
            digests.add((found.algorithm.replace("-", ""), found.value))
        elif b"sha-256" in value.lower() or b"sha-512" in value.lower():
            raise _DigestError(f"Invalid {name.decode()}: expected `sha-256=:BASE64:`")
    return digests


def _content_type(exchange: ClientExchange) -> bytes:
    """Return the request's Content-Type, or guess one from the key's extension.

    The form type counts as absent, because `curl --data-binary` sends it for any file.
    """
    given = exchange.headers.get_single(b"content-type")
    if given and given.partition(b";")[0].strip().lower() != _FORM:
        return given
    path = exchange.request.key.decode("latin-1")
    guessed, encoding = _load_types().guess_type(path, strict=True)
    if guessed is None or encoding is not None:
        return b"application/octet-stream"
    return guessed.encode("ascii")


def _came_directly(exchange: ClientExchange) -> bool:
    """Whether a loopback request shows no sign of being relayed.

    It could be relayed by a local proxy, or by a web page in a local browser, including through DNS
    rebinding.
    """
    info = exchange.request
    is_relayed = info.is_relayed or any(
        name.lower() == b"via" or is_client_claim(name) for name, _ in info.headers
    )
    origin_header = exchange.headers.get(b"origin")
    is_foreign = (
        origin_header is not None and origin_header != info.scheme + b"://" + info.authority
    )
    return not is_relayed and not is_foreign and is_direct(info.authority.decode("ascii"))


# The ETag is the hash of the body, but the slab needs the headers before the body. A small upload
# is therefore buffered in memory, and a large one in an unindexed fill. Once the hash is known, the
# body is copied into the final fill, which is the only one that becomes visible.


class Upload:
    """Buffer for the body of a PUT, which hashes the body as it arrives."""

    def __init__(self, store: ObjectStore, bytes_max: int) -> None:
        self._slab = store.slab
        self._transfers = store.transfers
        self._bytes_max = bytes_max
        self._hash = hashlib.sha256()
        self._memory = bytearray()
        self._spool_fill: Fill | None = None
        self._spool: Object | None = None
        self.length = 0

    @property
    def etag(self) -> bytes:
        """Strong ETag derived from the body's SHA-256 digest."""
        return format_etag(self._hash.digest())

    async def receive(self, body: AsyncIterator[bytes], digests: set[tuple[str, bytes]]) -> None:
        """Read the complete request body into the buffer.

        Args:
            digests: Pairs of an algorithm's name in `hashlib` and the expected digest.

        Raises:
            _DigestError: The body has another digest.
            ObjectTooLarge: The body exceeds the size limit.
            SlabFull: The cache has no free space for it.
        """
        hashes = {name: hashlib.new(name) for name, _ in digests} | {"sha256": self._hash}
        async for data in body:
            self.length += len(data)
            if self.length > self._bytes_max:
                raise ObjectTooLarge(
                    "body exceeds the limit", requested_bytes=self.length, bytes_max=self._bytes_max
                )
            for each in hashes.values():
                each.update(data)
            if self.length <= MEMORY_BYTES_MAX:
                self._memory += data
                continue
            if self._spool_fill is None:
                self._spool_fill = await self._transfers.begin(self._begin_spool)
                await self._transfers.write(self._spool_fill, self._memory)
                self._memory = bytearray()
            await self._transfers.write(self._spool_fill, data)
        if any(hashes[name].digest() != stated for name, stated in digests):
            raise _DigestError("The body does not match its Content-Digest or Repr-Digest")
        if self._spool_fill is not None:
            self._spool = self._spool_fill.complete_unindexed()

    async def copy_into(self, fill: Fill) -> None:
        """Copy the buffered body into a cache fill."""
        if self._spool is None:
            await self._transfers.write(fill, self._memory)
        else:
            await self._transfers.copy(self._spool, 0, self.length, fill)

    def close(self) -> None:
        """Free the buffered body. Idempotent."""
        if self._spool is not None:
            self._spool.release()
        elif self._spool_fill is not None:
            self._spool_fill.abort()
        self._spool = self._spool_fill = None

    def _begin_spool(self, *, may_wait: bool) -> Fill:
        return self._slab.begin_fill(
            _SPOOL_KEY + b"%d" % id(self),
            status=200,
            headers=b"",
            headers_304=b"",
            meta=b"",
            body_length=None,
            born=0,
            expires=0,
            may_wait=may_wait,
        )


def _send_reply(exchange: ClientExchange, reply: Reply, handle: int) -> None:
    """Send a response whose body is in the pinned object `handle`."""
    status, headers, offset, length, parts = reply
    outcome = Outcome.OBJECT_API
    if length == 0:
        exchange.send_headers(status, headers, length=length, outcome=outcome)
    elif not parts:
        exchange.send_object(handle, status, headers, length=length, offset=offset, outcome=outcome)
    else:
        exchange.start(status, headers, length=length, outcome=outcome)
        for framing, (offset, length) in parts:
            exchange.put(framing)
            if length:
                exchange.put_object(handle, offset, length)
        exchange.finish()

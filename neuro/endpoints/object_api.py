"""HTTP handler for PUT, GET, HEAD and DELETE of objects under /cache/.

It authorizes writes, evaluates preconditions and selects the headers to store. Keys are only hashed
and compared, never used as file names. There is no heuristic freshness: an object without max-age
stays until it is replaced, deleted or evicted. The edge engine serves fresh hits itself.
"""

from __future__ import annotations

import base64
import hashlib
import logging
import mimetypes
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.engine.cache import Outcome
from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.http_messages import AUTHORIZED_OK, TIME_MAX_S, CacheRequest, StoredResponse
from neuro.engine.cache.purge_rule import PurgeInvalid
from neuro.engine.cache.reply import Reply, build_reply
from neuro.engine.http.bearer_auth import Tokens
from neuro.engine.http.caching.cache_control import response_directives
from neuro.engine.http.caching.cache_status import CacheStatus
from neuro.engine.http.caching.conditional_requests import strongly_equal, weakly_equal
from neuro.engine.http.caching.freshness import explicit_lifetime_s
from neuro.engine.http.dates import format_date
from neuro.engine.http.headers import Headers, split_list
from neuro.engine.http.hostname_classification import is_direct
from neuro.engine.http.proxying.forwarding_headers import is_client_claim
from neuro.engine.storage import ObjectHead
from neuro.engine.storage.object_head import SECONDS_MAX as TIME_NEVER
from neuro.engine.synthetic_responses import send_text, text_headers
from neuro.errors import ObjectTooLarge, SlabFull, UpstreamError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.endpoints.cluster_read_write import ObjectCluster
    from neuro.engine.client_exchange import ClientExchange
    from neuro.engine.http.headers import Header
    from neuro.engine.settings import ObjectApiSettings
    from neuro.engine.storage import ObjectStore
    from neuro.native import Fill, Object
    from neuro.origins.client import UpstreamResponse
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
_TYPES: Final = mimetypes.MimeTypes(filenames=())  # Built-in table: the same on every host.
MEMORY_BYTES_MAX: Final = 262_144
"""Largest upload that is buffered in memory, in bytes."""

_SPOOL_KEY: Final = b"spool:"  # Unreachable: client keys start with http://, cache: or vary:.


class ObjectApi:
    """Handler for /cache/ on hosts that have no site or are listed in `objects.hosts`."""

    def __init__(self, store: ObjectStore, settings: ObjectApiSettings, clock: Clock) -> None:
        self._store = store
        self._settings = settings
        given = () if settings.token is None else (settings.token,)
        self._tokens = Tokens(own=settings.node_token, given=given)
        self._clock = clock
        self.cluster: ObjectCluster | None = None
        self.serves_sites = False  # Updated from the active configuration.

    async def handle(self, exchange: ClientExchange) -> None:
        """Serve one object API request, dispatching on its method."""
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
        elif self._may_write(exchange):
            if method == b"PUT":
                await self._put(exchange)
            else:
                await self._delete(exchange)

    # -------------------------------------------------------------- reading

    async def _read(self, exchange: ClientExchange) -> None:
        found = self._find(exchange.request.key)
        if found is None:
            await self._read_from_peer(exchange)
            return
        try:
            if not await self._store.transfers.verify(found):
                await self._read_from_peer(exchange)
                return
            if not self._check_preconditions(exchange, found.etag):
                return
            stored = StoredResponse.from_object(found)
            request = CacheRequest(exchange.request.method, stored.key, exchange.headers)
            reply = build_reply(request, stored, self._clock.wall_s())
            _send_reply(exchange, reply, found.handle)
        finally:
            found.release()

    async def _read_from_peer(self, exchange: ClientExchange) -> None:
        """Serve the object from a peer, or respond with 404."""
        request, found = exchange.request, None
        if self.cluster is not None and not request.is_from_node:
            lines = [line for line in exchange.headers if line[0].lower() in _FORWARDED_HEADERS]
            found = await self.cluster.find(request.key, request.method, lines)
        if found is None:
            self._send_text(exchange, 404, "No object is stored under this key")
            return
        node, response = found
        exchange.reason = f"peer-{node}"
        try:
            await _relay(exchange, response)
        except UpstreamError as error:
            _log.info("peer request failed", extra={"peer": node, "reason": str(error)})
            exchange.abort()
        finally:
            response.close()

    def _find(self, key: bytes) -> Object | None:
        found = self._store.slab.acquire(key)
        if found is not None and found.expires <= self._clock.wall_s():
            found.release()
            self._store.delete(key)
            return None
        return found

    async def _find_etag_anywhere(self, exchange: ClientExchange) -> bytes | None:
        """Return the object's ETag from this node or a peer, or None if it does not exist."""
        etag = self._find_etag(exchange.request.key)
        if etag is not None or self.cluster is None:
            return etag
        if (found := await self.cluster.find(exchange.request.key, b"HEAD")) is None:
            return None
        _, response = found
        response.close()
        return response.headers.get_single(b"etag")

    async def _purge_everywhere(self, exchange: ClientExchange) -> bool:
        """Purge the key on all nodes. On failure, send an error response and return False."""
        if self.cluster is None:
            return True
        try:
            await self.cluster.forget(exchange.request.key)
        except (PurgeRejected, PurgeUncertain, PurgeInvalid) as error:
            self._send_text(
                exchange,
                503,
                "Cannot invalidate the object on the other nodes, so nothing was changed: "
                f"{error.message}",
                (b"Retry-After", b"1"),
            )
            return False
        except OSError as error:
            _log.error("cannot write an object deletion to disk", extra={"reason": str(error)})
            self._send_text(
                exchange,
                500,
                "The object was invalidated on the other nodes, but this node could not write to "
                "its disk; retry the request",
            )
            return False
        return True

    def _find_etag(self, key: bytes) -> bytes | None:
        """Return the ETag of the local object, or None if it does not exist."""
        found = self._find(key)
        if found is None:
            return None
        etag = found.etag
        found.release()
        return etag

    # -------------------------------------------------------------- writing

    def _may_write(self, exchange: ClientExchange) -> bool:
        """Whether the client may write. If not, an error response has been sent.

        Source: docs/development/decisions/0021.
        """
        if self._tokens.authorizes(exchange.headers.get_single(b"authorization")):
            return True
        token = self._settings.token
        is_open = self._settings.config.local_writes or (token is None and not self.serves_sites)
        if is_open and exchange.request.peer_is_loopback and _came_directly(exchange):
            return True
        if token is None:
            self._send_text(
                exchange, 403, _SITE_WRITE_DENIED if self.serves_sites else _REMOTE_WRITE_DENIED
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
        if not self._check_preconditions(exchange, await self._find_etag_anywhere(exchange)):
            return
        upload = Upload(self._store, self._settings.object_bytes_max)
        try:
            await upload.receive(exchange.read_body())
            await self._publish(exchange, upload)
        except ObjectTooLarge as error:
            limit = error.bytes_max or self._settings.object_bytes_max
            self._send_text(exchange, 413, f"Object too large: the limit is {limit} bytes")
        except SlabFull:
            self._send_text(
                exchange, 507, "Not enough free cache space for this object; try again later"
            )
        finally:
            upload.close()

    def _validate_put(self, exchange: ClientExchange) -> tuple[int, str] | None:
        request = exchange.request
        if len(request.key) <= len(b"cache:/cache/"):
            return 400, "Missing object key: send the PUT to /cache/KEY"
        if b"content-range" in exchange.headers:
            return 400, "PUT with Content-Range is not supported (RFC 9110 section 14.5)"
        limit = self._settings.object_bytes_max
        if request.content_length is not None and request.content_length > limit:
            return 413, f"Object too large: the limit is {limit} bytes"
        return None

    async def _publish(self, exchange: ClientExchange, upload: Upload) -> None:
        key = exchange.request.key
        now_s = self._clock.wall_s()
        headers = self._build_headers(exchange, upload.etag, now_s)
        lifetime = explicit_lifetime_s(headers, response_directives(headers, ()), now_s)
        expires = TIME_NEVER if lifetime is None else min(now_s + lifetime, TIME_MAX_S)
        meta = EntryMeta(
            request_time_s=now_s,
            response_time_s=now_s,
            freshness_source="object-api",
            is_explicit=True,
            content_hash=upload.digest,
        )
        head = ObjectHead(
            status=200,
            headers=headers,
            born=now_s,
            expires=expires,
            last_modified=now_s,
            flags=AUTHORIZED_OK,
            meta=meta.to_bytes(),
        )
        current = await self._find_etag_anywhere(exchange)  # Another PUT may have finished first.
        if not self._check_preconditions(exchange, current):
            return
        # Purge before the fill begins, because a purge also applies to fills in progress.
        if not await self._purge_everywhere(exchange):
            return
        fill = await self._store.begin_async(key, head, upload.length)
        try:
            await upload.copy_into(fill)
            if self.cluster is None:
                current = self._find_etag(key)
            holds = self.cluster is not None or self._check_preconditions(exchange, current)
        except BaseException:
            fill.abort()
            raise
        if not holds:
            fill.abort()
            return
        stored = fill.publish()
        stored.confirm()
        stored.release()
        if not await self._make_durable(exchange):
            return
        header_lines = [(b"Date", format_date(now_s)), (b"ETag", upload.etag)]
        header_lines.append((b"Cache-Status", CacheStatus(detail=b"stored").to_bytes()))
        if current is None:
            header_lines.append((b"Location", exchange.request.target))
        exchange.start(
            201 if current is None else 204,
            Headers(header_lines),
            length=0 if current is None else None,
            outcome=Outcome.OBJECT_API,
        )

    def _build_headers(self, exchange: ClientExchange, etag: bytes, now_s: int) -> Headers:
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
            )
        )

    async def _delete(self, exchange: ClientExchange) -> None:
        current = await self._find_etag_anywhere(exchange)
        if not self._check_preconditions(exchange, current):
            return
        if not await self._purge_everywhere(exchange):
            return
        # Delete even if nothing was found: the recovery scan may not have reached the object.
        self._store.delete(exchange.request.key)
        if not await self._make_durable(exchange):
            return
        if current is None:
            self._send_text(exchange, 404, "No object is stored under this key")
            return
        headers = text_headers(self._clock.wall_s(), CacheStatus(detail=b"deleted"))
        exchange.start(
            204, headers.without(b"content-type"), length=None, outcome=Outcome.OBJECT_API
        )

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

    # -------------------------------------------------------- preconditions

    def _check_preconditions(self, exchange: ClientExchange, etag: bytes | None) -> bool:
        """Check If-Match, and If-None-Match for writes. On failure, send 412 and return False.

        If-None-Match on GET and HEAD is handled later, with a 304.

        Source: RFC 9110 sections 13.1.1, 13.1.2 and 13.2.2.
        """
        match = exchange.headers.combined(b"if-match")
        none_match = exchange.headers.combined(b"if-none-match")
        holds = match is None or _matches_etag(match, etag, is_strong=True)
        if exchange.request.method in (b"PUT", b"DELETE") and none_match is not None:
            holds = holds and not _matches_etag(none_match, etag, is_strong=False)
        if not holds:
            self._send_text(exchange, 412, "The stored object does not meet the precondition")
        return holds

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


async def _relay(exchange: ClientExchange, response: UpstreamResponse) -> None:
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
        if is_complete and _format_etag(digest.digest()) != headers.get_single(b"etag"):
            raise UpstreamError("the object does not match its ETag")
        await exchange.write(block)
    exchange.finish()


def _format_etag(sha256: bytes) -> bytes:
    return b'"sha256-' + base64.urlsafe_b64encode(sha256).rstrip(b"=") + b'"'


def _matches_etag(value: bytes, etag: bytes | None, *, is_strong: bool) -> bool:
    """Whether a list of entity tags, or "*", matches the current ETag."""
    if etag is None:
        return False
    compare = strongly_equal if is_strong else weakly_equal
    return any(member == b"*" or compare(member, etag) for member in split_list(value))


def _content_type(exchange: ClientExchange) -> bytes:
    """Return the request's Content-Type, or guess one from the key's extension.

    The form type counts as absent, because `curl --data-binary` sends it for any file.
    """
    given = exchange.headers.get_single(b"content-type")
    if given and given.partition(b";")[0].strip().lower() != _FORM:
        return given
    path = exchange.request.key.decode("latin-1")
    guessed, encoding = _TYPES.guess_type(path, strict=True)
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
    def digest(self) -> bytes:
        """SHA-256 digest of the bytes received so far."""
        return self._hash.digest()

    @property
    def etag(self) -> bytes:
        """Strong ETag derived from the body's SHA-256 digest."""
        return _format_etag(self.digest)

    async def receive(self, body: AsyncIterator[bytes]) -> None:
        """Read the complete request body into the buffer.

        Raises:
            ObjectTooLarge: The body exceeds the size limit.
            SlabFull: The cache has no free space for it.
        """
        async for data in body:
            self.length += len(data)
            if self.length > self._bytes_max:
                raise ObjectTooLarge(
                    "body exceeds the limit", requested_bytes=self.length, bytes_max=self._bytes_max
                )
            self._hash.update(data)
            if self._spool_fill is None and self.length <= MEMORY_BYTES_MAX:
                self._memory += data
                continue
            if self._spool_fill is None:
                self._spool_fill = await self._transfers.begin(self._begin_spool)
                await self._transfers.write(self._spool_fill, self._memory)
                self._memory = bytearray()
            await self._transfers.write(self._spool_fill, data)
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

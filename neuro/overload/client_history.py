"""Client history for overload protection: returning clients, retries and recent usage.

The tables are bounded and in memory. They hold hashes, not client addresses.

A queue cookie contains its issue time but no client identity, so it survives a switch from Wi-Fi to
mobile. Its signing keys derive from the TLS session ticket keys, which the cluster shares and
rotates twice a day.
"""

from __future__ import annotations

import hmac
import ipaddress
import re
import secrets
import struct
from collections import Counter
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from neuro.engine.http.proxying import OWN_COOKIE_PREFIX
from neuro.origins.client_networks import networks_of
from neuro.util.record_table import RecordTable

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.util.clock import Clock

T = TypeVar("T")

RETRY_AFTER_S: Final = 3
"""Retry delay of the waiting page. A crawler has moved on by then, but a user has not."""
EARLIEST_RETRY_S: Final = 0.9 * RETRY_AFTER_S
QUEUE_COOKIE: Final = OWN_COOKIE_PREFIX + b"queue"
JS_CHECK_COOKIE: Final = OWN_COOKIE_PREFIX + b"queue_js"
"""Name of the cookie that the waiting page's script sets."""
DAY_S: Final = 86_400

REMEMBERED_MAX: Final = 65_536
"""Maximum number of entries in each table."""
RETURNING_RESPONSES_MIN: Final = 3
"""Successful responses that make a returning client: a page with subresources, or 3 feed polls."""
RECORDS_MAX: Final = 640
"""Access records examined per block. Under load, that is every 500 ms and costs 0.1% of a core."""
PAGE_S: Final = 20.0
"""How long one page request counts toward its client's usage."""
USAGE_MAX: Final = 7
SHARING_COUNT: Final = 4
"""Number of cookie holders behind one address whose usage counts like that of a single client."""
HOLDERS_MAX: Final = 8
"""Addresses per hour that may use one queue cookie: enough for a traveler, not for a crawler."""

_RECORD: Final = struct.Struct("=24xQ20xH10x")  # client_hash and status of nc_access
_QUEUE_COOKIE: Final = re.compile(rb"([0-9a-f]{1,12})\.[0-9a-f]{16}\.[0-9a-f]{24}")
_ERROR_STATUS_MIN: Final = 400
_MS_PER_S: Final = 1_000


class ExpiringMap(Generic[T]):
    """Bounded map with integer keys whose entries expire after `ttl_s` / 2 to `ttl_s`.

    Entries are dropped earlier if the map is full.
    """

    def __init__(self, ttl_s: float, kind: type[T] | None = None) -> None:
        """With the `kind` of a `RecordTable`, an entry takes about 1/5 of the memory."""
        self._half_s = ttl_s / 2
        self._kind = kind
        self._new, self._old = self._make_table(), self._make_table()
        self._rotated_s = 0.0

    def __len__(self) -> int:
        return len(self._new) + len(self._old)

    def get(self, name: int, now_s: float) -> T | None:
        """Return the value for a key, or None if it is missing or expired."""
        self._age(now_s)
        return self._old.get(name) if (value := self._new.get(name)) is None else value

    def put(self, name: int, value: T, now_s: float) -> None:
        """Store a value and restart its expiry time."""
        self._age(now_s)
        if self._old.get(name) is not None:
            del self._old[name]
        self._new[name] = value
        if 2 * len(self._new) >= REMEMBERED_MAX:
            self._old, self._new, self._rotated_s = self._new, self._make_table(), now_s

    def _make_table(self) -> dict[int, T] | RecordTable[T]:
        return {} if self._kind is None else RecordTable(self._kind, REMEMBERED_MAX)

    def _age(self, now_s: float) -> None:
        halves, rest_s = divmod(now_s - self._rotated_s, self._half_s)
        if halves >= 1:
            self._old = self._new if halves == 1 else self._make_table()
            self._new = self._make_table()
            self._rotated_s = now_s - rest_s


class QueueCookies:
    """Stateless issuer and verifier of the signed cookies that the waiting page sets."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._keys = [secrets.token_bytes(32)]

    def set_keys(self, keys: Sequence[bytes]) -> None:
        """Replace the signing keys. The first signs new cookies, and all are accepted."""
        self._keys = [hmac.digest(key, QUEUE_COOKIE, "sha256") for key in keys]

    def make(self) -> bytes:
        """Return a new signed queue cookie value that contains the current time."""
        text = b"%x.%b" % (self._clock.wall_ms(), secrets.token_hex(8).encode("ascii"))
        return text + b"." + _sign(self._keys[0], text)

    def find_age_s(self, cookie: bytes) -> float | None:
        """Return the seconds since a waiting page issued this cookie.

        Returns None if the signature is invalid or the cookie is more than a day old. A future
        timestamp comes from a node with clock skew; the skew then counts as the age.
        """
        match = _QUEUE_COOKIE.fullmatch(cookie)
        if match is None:
            return None
        text, _, mac = cookie.rpartition(b".")
        if not any(hmac.compare_digest(mac, _sign(key, text)) for key in self._keys):
            return None
        age_s = abs(self._clock.wall_ms() - int(match[1], 16)) / _MS_PER_S
        return age_s if age_s <= DAY_S else None


def compute_js_check(cookie: bytes) -> bytes:
    """Compute the checksum that the waiting page's script derives from a queue cookie.

    This is not a proof of work. It only shows that the client ran JavaScript.
    """
    total = 7
    for byte in cookie:
        total = (total * 31 + byte) & 0xFFFFFFFF
    return b"%d" % total


def _sign(key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")[:12].hex().encode("ascii")


class ClientHistory:
    """Record of a node's returning clients, retries after a 503 and recent usage per client.

    `hash_key` must be the slab's hash function, which the engine uses to identify clients.
    """

    def __init__(self, hash_key: Callable[[bytes], tuple[int, int]], clock: Clock) -> None:
        self._hash_key = hash_key
        self._clock = clock
        self.cookies = QueueCookies(clock)
        # Separate tables, so that a flood of one-time clients cannot evict returning clients.
        self._seen = ExpiringMap(2 * DAY_S, int)
        self._returning = ExpiringMap(7 * DAY_S, bool)
        self._shed_at: ExpiringMap[float] = ExpiringMap(240.0)
        self._retried: ExpiringMap[bool] = ExpiringMap(3_600.0)
        self._holders: ExpiringMap[tuple[int, ...]] = ExpiringMap(3_600.0)
        self._usage_ends_at: ExpiringMap[float] = ExpiringMap(2 * (USAGE_MAX + 1) * PAGE_S)
        self.shed_count = 0
        """Requests shed since the node started, with or without the waiting page."""
        self.shed_by_site = Counter[str]()
        """Requests shed since the start, by site title."""

    @property
    def returning_count(self) -> int:
        """Number of known returning clients."""
        return len(self._returning)

    def record_responses(self, records: bytes, *, is_normal_load: bool) -> None:
        """Learn from binary access records which clients get priority as returning clients.

        A client qualifies after `RETURNING_RESPONSES_MIN` non-error responses, including cache
        hits. While `is_normal_load` is false, known clients are kept but none are added.
        """
        now_s = self._now_s()
        responses = Counter(_RECORD.iter_unpack(records[: RECORDS_MAX * _RECORD.size]))
        for (client, status), times in responses.items():
            if status >= _ERROR_STATUS_MIN:
                continue
            if self._returning.get(client, now_s):
                self._returning.put(client, True, now_s)
            elif is_normal_load:
                count = (self._seen.get(client, now_s) or 0) + times
                self._seen.put(client, count, now_s)
                if count >= RETURNING_RESPONSES_MIN:
                    self._returning.put(client, True, now_s)

    def is_returning(self, address: str) -> bool:
        """Whether this address had successful responses under normal load, before the overload."""
        packed = ipaddress.ip_address(address).packed
        # This mirrors `Address.hash` in zig/src/net/remote_address.zig.
        client = self._hash_key(packed.ljust(16, b"\0") if len(packed) == 4 else packed[:8])[0]
        return bool(self._returning.get(client, self._now_s()))

    def record_shed(self, address: str, key: bytes) -> None:
        """Record when a client was rejected with a 503 for a cache key, to recognize its retry.

        If the client retried too early and is rejected again, the original time is kept.
        """
        self.shed_count += 1
        name, now_s = hash((_client_of(address), key)), self._now_s()
        if self._shed_at.get(name, now_s) is None:
            self._shed_at.put(name, now_s, now_s)

    def is_retry_due(self, address: str, key: bytes) -> bool:
        """Whether the client got a 503 for this cache key and has waited for the retry delay."""
        now_s = self._now_s()
        shed_s = self._shed_at.get(hash((_client_of(address), key)), now_s)
        return shed_s is not None and now_s - shed_s >= EARLIEST_RETRY_S

    def has_retried(self, address: str) -> bool:
        """Whether this address recently retried after a 503 without presenting a queue cookie."""
        return bool(self._retried.get(hash(_client_of(address)), self._now_s()))

    def record_retry(self, address: str, cookie: bytes) -> bool:
        """Record that a client retried after a 503; return False if it already did so recently.

        The client is identified by `cookie`, which the waiting page set, or by its address if that
        is empty.
        """
        name, now_s = hash(cookie or _client_of(address)), self._now_s()
        is_first = not self._retried.get(name, now_s)
        self._retried.put(name, True, now_s)
        return is_first

    def may_use_cookie(self, address: str, cookie: bytes, *, should_record: bool) -> bool:
        """Whether the client at `address` may use this waiting page cookie to get priority.

        Only the first `HOLDERS_MAX` addresses that present a cookie may, so that a crawler cannot
        share one among many. With `should_record`, this address is counted as one of them.
        """
        client, now_s = hash(_client_of(address)), self._now_s()
        holders = self._holders.get(hash(cookie), now_s) or ()
        if should_record and client not in holders and len(holders) < HOLDERS_MAX:
            self._holders.put(hash(cookie), (*holders, client), now_s)
        return client in holders or len(holders) < HOLDERS_MAX

    def charge_usage(self, address: str, cookie: bytes, pages: float) -> int:
        """Add `pages` page requests to a client's usage, and return the usage before the addition.

        Usage decays by one page every `PAGE_S` seconds and is capped at `USAGE_MAX`. Clients with
        less usage are served first during overload.

        It is tracked for the waiting page's `cookie` (empty if none), the address and its enclosing
        networks, and the highest value counts. Otherwise an IPv6 /48 would be 65,536 new clients,
        and an address could evade the count by collecting cookies.
        """
        now_s, usage_s = self._now_s(), 0.0
        sharing = SHARING_COUNT if cookie else 1
        sizes = [(hash(name), size * sharing) for name, size in networks_of(address)]
        for name, size in [(hash(cookie), 1), *sizes] if cookie else sizes:
            weight_s = max(0.0, (self._usage_ends_at.get(name, now_s) or 0.0) - now_s)
            usage_s = max(usage_s, weight_s)
            if pages:
                weight_s = min(weight_s + pages * PAGE_S / size, (USAGE_MAX + 1) * PAGE_S)
                self._usage_ends_at.put(name, now_s + weight_s, now_s)
        return min(USAGE_MAX, int(usage_s / PAGE_S))

    def _now_s(self) -> float:
        return self._clock.monotonic_ms() / _MS_PER_S


def _client_of(address: str) -> str:
    return networks_of(address)[0][0]

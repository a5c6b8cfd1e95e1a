"""What a node remembers of clients for its lines: who is a regular, who came back, who had much.

Owns bounded tables in memory, and tickets. Never: what follows from them (priority.py), or an
address in clear: clients are keyed hashes here, as in the engine's access records.

A ticket says when it was given, not to whom, so it outlives a change from wifi to mobile. Its keys
are made from those of TLS sessions, which the nodes of a group share and replace twice a day.
"""

from __future__ import annotations

import hmac
import ipaddress
import re
import secrets
import struct
from collections import Counter
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from neuro.http.proxying.ignored_cookies import OWN_COOKIES
from neuro.rules.client_identity import networks_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.clock import Clock

T = TypeVar("T")

LATER_S: Final = 3
"""What the page says: a crawler has moved on by then, a person has not."""
EARLIEST_S: Final = 0.9 * LATER_S
TICKET: Final = OWN_COOKIES + b"queue"
PROOF: Final = OWN_COOKIES + b"queue_js"
"""The cookie that the page's script sets."""
DAY_S: Final = 86_400

REMEMBERED_MAX: Final = 65_536
"""In each table."""
REGULAR_COUNT: Final = 3
"""Good answers on a quiet day: a page and what belongs to it, or a feed three times."""
RECORDS_MAX: Final = 128
"""Access records looked at in a tenth of a second: a thousandth of a core, whatever the traffic."""
PAGE_S: Final = 20.0
"""For which a page weighs on its client."""
HAD_MAX: Final = 7
SHARING_COUNT: Final = 4
"""So many with tickets may be behind one address before it weighs as one of them does."""
HOLDERS_MAX: Final = 8
"""Addresses for which one ticket counts within an hour: a traveller's, and not a crawler's."""

_RECORD: Final = struct.Struct("=24xQ20xH10x")  # client_hash and status of nc_access
_TICKET: Final = re.compile(rb"([0-9a-f]{1,12})\.[0-9a-f]{16}\.[0-9a-f]{24}")
_REFUSALS: Final = 400
_MS_PER_S: Final = 1_000


class Recent(Generic[T]):
    """Values by number, kept for `life_s` at most and half of that at least, room permitting."""

    def __init__(self, life_s: float) -> None:
        self._half_s = life_s / 2
        self._new: dict[int, T] = {}
        self._old: dict[int, T] = {}
        self._turned_s = 0.0

    def __len__(self) -> int:
        return len(self._new) + len(self._old)

    def get(self, name: int, now_s: float) -> T | None:
        """None: nothing is known."""
        self._age(now_s)
        return self._new.get(name, self._old.get(name))

    def put(self, name: int, value: T, now_s: float) -> None:
        """Its time begins anew."""
        self._age(now_s)
        self._old.pop(name, None)
        self._new[name] = value
        if 2 * len(self._new) >= REMEMBERED_MAX:
            self._old, self._new, self._turned_s = self._new, {}, now_s

    def _age(self, now_s: float) -> None:
        halves, rest_s = divmod(now_s - self._turned_s, self._half_s)
        if halves >= 1:
            self._old, self._new = self._new if halves == 1 else {}, {}
            self._turned_s = now_s - rest_s


class Tickets:
    """Made and read here; nothing is remembered of them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._keys = [secrets.token_bytes(32)]

    def set_keys(self, keys: Sequence[bytes]) -> None:
        """The first signs from now on; all are taken."""
        self._keys = [hmac.digest(key, TICKET, "sha256") for key in keys]

    def make(self) -> bytes:
        """A new one."""
        text = b"%x.%b" % (self._clock.wall_ms(), secrets.token_hex(8).encode("ascii"))
        return text + b"." + _sign(self._keys[0], text)

    def find_age_s(self, ticket: bytes) -> float | None:
        """None: it is not ours, or no longer good. One from the future is of a node with another
        clock, and as old as that is off."""
        match = _TICKET.fullmatch(ticket)
        if match is None:
            return None
        text, _, mac = ticket.rpartition(b".")
        if not any(hmac.compare_digest(mac, _sign(key, text)) for key in self._keys):
            return None
        age_s = abs(self._clock.wall_ms() - int(match[1], 16)) / _MS_PER_S
        return age_s if age_s <= DAY_S else None


def prove(ticket: bytes) -> bytes:
    """What the page's script makes of a ticket. No work: it shows that a script was run."""
    total = 7
    for byte in ticket:
        total = (total * 31 + byte) & 0xFFFFFFFF
    return b"%d" % total


def _sign(key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")[:12].hex().encode("ascii")


class Visitors:
    """Of one node. `hash_key` is the slab's, by which the engine names clients."""

    def __init__(self, hash_key: Callable[[bytes], tuple[int, int]], clock: Clock) -> None:
        self._hash_key = hash_key
        self._clock = clock
        self.tickets = Tickets(clock)
        # Apart, so that a million who come once push no regular out.
        self._seen: Recent[int] = Recent(2 * DAY_S)
        self._regulars: Recent[bool] = Recent(7 * DAY_S)
        self._told: Recent[float] = Recent(240.0)
        self._back: Recent[bool] = Recent(3_600.0)
        self._holders: Recent[tuple[int, ...]] = Recent(3_600.0)
        self._light_at: Recent[float] = Recent(2 * (HAD_MAX + 1) * PAGE_S)
        self.told_count = 0
        """Requests that were sent away since the start, with the page or without."""
        self.shed_by_site = Counter[str]()
        """Requests shed since the start, by site title."""

    @property
    def regular_count(self) -> int:
        """How many are known."""
        return len(self._regulars)

    def note_answers(self, records: bytes, *, is_quiet: bool) -> None:
        """Learns from access records, hits included. Nobody becomes a regular in a wave."""
        now_s = self._now_s()
        answers = Counter(_RECORD.iter_unpack(records[: RECORDS_MAX * _RECORD.size]))
        for (client, status), times in answers.items():
            if status >= _REFUSALS:
                continue
            if self._regulars.get(client, now_s):
                self._regulars.put(client, True, now_s)
            elif is_quiet:
                count = (self._seen.get(client, now_s) or 0) + times
                self._seen.put(client, count, now_s)
                if count >= REGULAR_COUNT:
                    self._regulars.put(client, True, now_s)

    def is_regular(self, address: str) -> bool:
        """Whether it was here before the wave."""
        packed = ipaddress.ip_address(address).packed
        # As Address.hash of zig/src/net/remote_address.zig.
        client = self._hash_key(packed.ljust(16, b"\0") if len(packed) == 4 else packed[:8])[0]
        return bool(self._regulars.get(client, self._now_s()))

    def note_told(self, address: str, key: bytes) -> None:
        """A client is told to ask for this again. Who asks too early does not begin anew."""
        self.told_count += 1
        name, now_s = hash((_client_of(address), key)), self._now_s()
        if self._told.get(name, now_s) is None:
            self._told.put(name, now_s, now_s)

    def is_awaited(self, address: str, key: bytes) -> bool:
        """Whether it was told so, and has let the time pass."""
        now_s = self._now_s()
        told_s = self._told.get(hash((_client_of(address), key)), now_s)
        return told_s is not None and now_s - told_s >= EARLIEST_S

    def is_back(self, address: str) -> bool:
        """Whether it has come back of late, without a ticket."""
        return bool(self._back.get(hash(_client_of(address)), self._now_s()))

    def note_back(self, address: str, ticket: bytes) -> bool:
        """The holder of a ticket has come back, or else the client; whether that is news."""
        name, now_s = hash(ticket or _client_of(address)), self._now_s()
        is_news = not self._back.get(name, now_s)
        self._back.put(name, True, now_s)
        return is_news

    def may_hold(self, address: str, ticket: bytes, *, is_noted: bool) -> bool:
        """Whether a client is among the first who show a ticket."""
        client, now_s = hash(_client_of(address)), self._now_s()
        holders = self._holders.get(hash(ticket), now_s) or ()
        if is_noted and client not in holders and len(holders) < HOLDERS_MAX:
            self._holders.put(hash(ticket), (*holders, client), now_s)
        return client in holders or len(holders) < HOLDERS_MAX

    def weigh(self, address: str, ticket: bytes, pages: float) -> int:
        """How many pages a client has asked for of late, up to HAD_MAX; then it has so many more.

        Its networks count as well, or a /48 would be 65,536 new clients, and so would an address
        that collects tickets.
        """
        now_s, had_s = self._now_s(), 0.0
        sharing = SHARING_COUNT if ticket else 1
        sizes = [(hash(name), size * sharing) for name, size in networks_of(address)]
        for name, size in [(hash(ticket), 1), *sizes] if ticket else sizes:
            weight_s = max(0.0, (self._light_at.get(name, now_s) or 0.0) - now_s)
            had_s = max(had_s, weight_s)
            if pages:
                weight_s = min(weight_s + pages * PAGE_S / size, (HAD_MAX + 1) * PAGE_S)
                self._light_at.put(name, now_s + weight_s, now_s)
        return min(HAD_MAX, int(had_s / PAGE_S))

    def _now_s(self) -> float:
        return self._clock.monotonic_ms() / _MS_PER_S


def _client_of(address: str) -> str:
    return networks_of(address)[0][0]

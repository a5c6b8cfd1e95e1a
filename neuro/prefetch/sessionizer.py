"""From single answers to access patterns: whose visit went where, without anybody knowing whose.

Owns the sessions in progress and every rule about what may be kept of them. Never I/O, a clock or
randomness: it takes visits, `now` and secrets, and gives back finished sessions.

What leaves here has passed all of these, each of which would do for most sites:

- the engine calls the request open (zig/src/proxy/access_flags.zig), and its answer is a stored one;
- the URL bears no sign of a secret or a person (`private_urls`), nor has the operator excluded it;
- so many different clients have asked for it the same day. A URL that one person alone was given
  is asked for by one client alone, whatever it looks like;
- the client is known by a keyed hash of a keyed hash of its network address; the key is forgotten
  after a day;
- clients that behave like robots are left out.
"""

from __future__ import annotations

from array import array
from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cache.key import primary_of
from neuro.cache.sensitive_urls import find_secret
from neuro.cluster.metadata.access_patterns import (
    CLIENT_ID_BYTES,
    STEPS_MAX,
    TICKS_PER_S,
    AccessPattern,
)

if TYPE_CHECKING:
    from collections.abc import Callable

SESSIONS_MAX: Final = 8_192
"""At worst 20 MB, when all have made STEPS_MAX steps. Others wait until some have gone."""
PAGES_MAX: Final = 32_768
"""URLs of which it is known how many clients asked for them: 15 MB. The longest unseen goes."""
GAP_MS: Final = 30 * 60 * 1_000
"""Silence of a client that ends its session: what web statistics call a visit."""
PACE_WINDOW_MS: Final = 60_000
PACE_MAX: Final = 600
"""Requests in a window; whoever makes more is no person, or many behind one address."""
_MS_PER_TICK: Final = 1_000 // TICKS_PER_S
_ROBOTS_FILE: Final = b"/robots.txt"
REASONS: Final = (
    *("gone", "crowded", "bot", "rare", "short"),
    *("object", "implicit_vary", "long", "excluded", "token", "parameter"),
)
"""Why something is left out. A visit: its object is gone, or there are too many clients. A session:
a robot's, or too short to follow from. A step: too few clients ask for its URL. The others are
about URLs, see `find_secret`."""


class Visit(NamedTuple):
    """One answer that came from the cache, or went into it."""

    at_ms: int
    """Wall clock."""
    client: int
    """64 bits that stand for the client's network."""
    page: bytes
    """What stands for the URL on this node; equal for all variants."""
    handle: int
    """Of the stored object."""


@dataclass(frozen=True, slots=True)
class VisitLimits:
    """What is told of sessions."""

    gap_ms: int = GAP_MS
    clients_min: int = 3  # a link sent to one person is opened by him, and perhaps by a robot
    excluded: tuple[str, ...] = ()


@dataclass(slots=True)
class _Page:
    url: bytes
    """Empty: not to be told."""
    clients: tuple[int, ...] = ()
    """The first who asked, until they are enough."""
    is_shared: bool = False

    def count(self, client: int, clients_min: int) -> None:
        """One more has asked, or the same once more."""
        if not self.is_shared and client not in self.clients:
            self.clients += (client,)
            if len(self.clients) >= clients_min:
                self.is_shared, self.clients = True, ()


@dataclass(slots=True)
class _Session:
    client_id: bytes
    last_ms: int
    pages: list[_Page] = field(default_factory=list)
    times_ms: array[int] = field(default_factory=lambda: array("Q"))
    """For each page."""
    is_robot: bool = False
    window_ms: int = 0
    window_count: int = 0

    def is_too_fast(self, now_ms: int) -> bool:
        """Counts one more request."""
        if now_ms - self.window_ms >= PACE_WINDOW_MS:
            self.window_ms, self.window_count = now_ms, 0
        self.window_count += 1
        return self.window_count > PACE_MAX


class VisitCollector:
    """The sessions at one node."""

    def __init__(self, limits: VisitLimits, find_key: Callable[[int], bytes | None]) -> None:
        """Begins without a day: `begin_day` comes first.

        Args:
            find_key: Gives the key of a stored object by its handle; None when it has gone.
        """
        self._limits = limits
        self._find_key = find_key
        self._secret = b""
        self._sessions: OrderedDict[int, _Session] = OrderedDict()  # the longest silent first
        self._ended: list[_Session] = []
        self._pages: OrderedDict[bytes, _Page] = OrderedDict()
        self.left_out: Counter[str] = Counter()
        """Of REASONS, how often each."""

    @property
    def session_count(self) -> int:
        """Clients that may yet go on."""
        return len(self._sessions)

    def begin_day(self, secret: bytes) -> None:
        """From now on clients have other ids, and URLs have to prove anew that many want them.

        Sessions in progress end as they began.
        """
        self._secret = secret
        self._pages.clear()

    def take(self, visit: Visit) -> None:
        """One more step of a client."""
        self._end_silent(visit.at_ms)
        page = self._find_page(visit)
        if page is None:
            self.left_out["gone"] += 1
            return
        session = self._sessions.get(visit.client)
        if session is None:
            if len(self._sessions) >= SESSIONS_MAX:
                self.left_out["crowded"] += 1
                return
            client_id = blake2b(
                visit.client.to_bytes(8, "little"), key=self._secret, digest_size=CLIENT_ID_BYTES
            ).digest()
            session = self._sessions[visit.client] = _Session(client_id, visit.at_ms)
        self._sessions.move_to_end(visit.client)
        session.last_ms = max(session.last_ms, visit.at_ms)
        if not session.is_robot and (
            page.url.endswith(_ROBOTS_FILE) or session.is_too_fast(visit.at_ms)
        ):
            session.is_robot = True
            session.pages.clear()
            self.left_out["bot"] += 1
        if session.is_robot or not page.url:
            return
        page.count(visit.client, self._limits.clients_min)
        if len(session.pages) < STEPS_MAX:
            session.pages.append(page)
            session.times_ms.append(visit.at_ms)

    def finish(self, now_ms: int) -> list[AccessPattern]:
        """The sessions that have ended since the last call: those of clients long silent.

        A session has no other end. Whoever never pauses fills one, and speaks once.
        """
        self._end_silent(now_ms)
        ended, self._ended = self._ended, []
        return [found for session in ended if (found := self._describe(session)) is not None]

    def _end_silent(self, now_ms: int) -> None:
        while self._sessions:
            client, session = next(iter(self._sessions.items()))
            if now_ms - session.last_ms < self._limits.gap_ms:
                return
            del self._sessions[client]
            if session.pages:
                self._ended.append(session)

    def _find_page(self, visit: Visit) -> _Page | None:
        page = self._pages.get(visit.page)
        if page is not None:
            self._pages.move_to_end(visit.page)
            return page
        key = self._find_key(visit.handle)
        if key is None:
            return None
        url = primary_of(key)
        if reason := find_secret(url, self._limits.excluded):
            self.left_out[reason] += 1
            url = b""
        page = self._pages[visit.page] = _Page(url)
        if len(self._pages) > PAGES_MAX:
            self._pages.popitem(last=False)
        return page

    def _describe(self, session: _Session) -> AccessPattern | None:
        """What may be told of a session; None where nothing follows from it."""
        urls: list[bytes] = []
        times: list[int] = []
        started_ms = session.times_ms[0]
        for page, at_ms in zip(session.pages, session.times_ms, strict=True):
            if not page.is_shared:
                self.left_out["rare"] += 1
            elif not urls or urls[-1] != page.url:
                urls.append(page.url)
                ticks = (at_ms - started_ms) // _MS_PER_TICK
                times.append(max(ticks, times[-1] if times else 0))
        if len(urls) < 2:
            self.left_out["short"] += 1
            return None
        return AccessPattern(session.client_id, started_ms // 1_000, tuple(urls), tuple(times))

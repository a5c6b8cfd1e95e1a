"""The last decisions about each key: what became of requests and of responses, and why.

Owns a bounded memory. Keys are only kept as hashes, so that no URL lies here, private ones least
of all; whoever asks must know the URL. The hash is Python's own, of 64 bits and keyed anew in each
process: nobody finds two URLs that share one. Hits are not noted: the engine answers those without
asking anybody, and nothing here may cost one.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cache import Freshen, Refetch, Serve, SlicePlan, StorePlan, StreamOnly

if TYPE_CHECKING:
    from neuro.cache import ResponsePlan
    from neuro.clock import Clock
    from neuro.errors import UpstreamError

KEYS_MAX: Final = 4_096
"""Keys remembered, the least recently noted goes: with all events about 6 MiB."""
EVENTS_PER_KEY_MAX: Final = 8
_WORDS: Final[dict[type[object], str]] = {
    StorePlan: "STORED",
    StreamOnly: "NOT-STORED",
    Freshen: "FRESHENED",
    Refetch: "REFETCHED",
    Serve: "FELL-BACK",
    SlicePlan: "STORED",
}

_REFUSALS: Final = 400


class Decision(NamedTuple):
    """One decision; `status` and `origin` only where an origin answered."""

    at_ms: int  # wall clock
    word: str
    reason: str
    status: int
    origin: str


class Decisions:
    """The memory of one node."""

    def __init__(
        self,
        clock: Clock,
        *,
        keys_max: int = KEYS_MAX,
        events_per_key_max: int = EVENTS_PER_KEY_MAX,
    ) -> None:
        self._clock = clock
        self._keys_max = keys_max
        self._events_max = events_per_key_max
        self._events: OrderedDict[int, tuple[Decision, ...]] = OrderedDict()

    def note(self, key: bytes, word: str, reason: str, status: int = 0, origin: str = "") -> None:
        """Remembers one."""
        name = hash(key)
        known = self._events.pop(name, ())
        if len(known) >= self._events_max:
            known = known[1:]
        event = Decision(self._clock.wall_ms(), word, reason, status, origin)
        self._events[name] = (*known, event)
        if len(self._events) > self._keys_max:
            self._events.popitem(last=False)

    def note_response(self, key: bytes, plan: ResponsePlan, status: int, origin: str) -> None:
        """Remembers what becomes of a response."""
        if isinstance(plan, StorePlan):
            reason = plan.reason
        elif isinstance(plan, Refetch):
            reason = plan.plan.reason
        else:
            reason = plan.manifest.reason if isinstance(plan, SlicePlan) else plan.reason
        self.note(key, _WORDS[type(plan)], reason, status, origin)

    def note_failure(self, key: bytes, error: UpstreamError, origin: str) -> None:
        """Remembers that no response came."""
        self.note(key, "FAILED", error.code, 0, origin)

    def may_be_shared(self, key: bytes) -> bool:
        """Whether it is worth asking for others: the last answer was no refusal, and not all that
        came from an origin were for one client alone. Where nothing is known, it is."""
        events = self.of(key)
        if events and (events[-1].word == "FAILED" or events[-1].status >= _REFUSALS):
            return False
        # What a person was given says nothing about strangers.
        judged = {event.word for event in events if event.reason != "cookie-without-freshness"}
        judged.intersection_update(_WORDS.values())
        return judged != {"NOT-STORED"}

    def of(self, key: bytes) -> list[Decision]:
        """What is remembered about a key, oldest first."""
        return list(self._events.get(hash(key), ()))

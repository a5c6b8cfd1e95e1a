"""Where a node looks for what it does not have, and whether it keeps a copy of what it finds.

Owns the decisions between nodes that share content: whom to ask in which order, when a copy is
worth its room. Never asks anybody. It exists so that the cluster's rules can be read, tested and
tuned in one place.

Every key has an owner, the live node that rendezvous hashing names. A node that misses asks a node
that is known to hold the object, then the owner, then the origin. Only the owner asks the origin on
behalf of others, so that one request reaches it however many nodes miss. Nobody passes a question
on twice: a holder answers from what it has, and an owner asks at most holders.

Holders are known only of what is large or popular (announce_policy.py). So a node that is new, or back,
takes those for holders that owned its keys until it came: the next in their rank.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Final

from neuro.cache.rendezvous_hash import rank_nodes

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

MIB: Final = 1 << 20
VAIN_COUNT_MAX: Final = 256
"""So many misses in a row that no former owner had: less than one in fifty is still to be found."""
VAIN_MS_MAX: Final = 600_000
"""The same for a node with few misses, each of which waits for the former owners."""


class Question(Enum):
    """What a peer is asked."""

    LOOKUP = "lookup"
    """Only for what it has."""
    FETCH = "fetch"
    """For what it has, or can get from a holder or the origin."""
    WANTED = "wanted"
    """For the keys that its clients have asked for last, whatever the target is."""


@dataclass(frozen=True, slots=True)
class Source:
    """A peer to ask."""

    node: int
    question: Question


class Keeping(Enum):
    """What to do with an object that a peer has."""

    STORE = "store"
    STREAM = "stream"


@dataclass(frozen=True, slots=True)
class SharingRules:
    """The thresholds.

    Counts are requests that this node had for the key lately (neuro.peers.popularity).
    """

    copy_bytes_max: int = 50 * MIB  # larger ones only when they are popular
    popular_bytes_max: int = 100 * MIB  # larger ones never: they push out thousands of small ones
    copy_after: int = 2  # a key asked for once lives once, at its owner
    popular_after: int = 8  # as often as a whole copy pays for itself in bytes moved
    holders_asked_max: int = 2  # each costs a round trip before the origin's


class Succession:
    """Whether a node still asks the former owners of its keys: for as long as that helps."""

    def __init__(self) -> None:
        self._left = 0
        self._until_ms = 0

    def renew(self, now_ms: int) -> None:
        """The node has come, or a former owner had what it missed."""
        self._left, self._until_ms = VAIN_COUNT_MAX, now_ms + VAIN_MS_MAX

    def note_vain(self) -> None:
        """None of them had it."""
        self._left -= 1

    def is_over(self, now_ms: int) -> bool:
        """Whether the origin is asked at once for what nobody is known to hold."""
        return self._left <= 0 or now_ms >= self._until_ms


def choose_former_owners(
    key: bytes, live: Iterable[int], rules: SharingRules, *, asker: int = 0
) -> tuple[Source, ...]:
    """Whom the owner of a key asks while it is new; `live` are the others.

    More than one, because the next in rank may be as new.
    """
    ranked = [node for node in rank_nodes(key, live) if node != asker]
    return tuple(Source(node, Question.LOOKUP) for node in ranked[: rules.holders_asked_max])


def choose_sources(
    key: bytes,
    own: int,
    live: Iterable[int],
    holders: Collection[int],
    rules: SharingRules,
    *,
    asker: int = 0,
) -> tuple[Source, ...]:
    """The peers to ask in turn; after them comes the origin.

    Args:
        own: this node.
        live: nodes that may be asked.
        holders: nodes that are known to have the object.
        asker: the peer on whose behalf this node, the owner, looks; 0: a client of its own.
    """
    ranked = rank_nodes(key, {own, *live})
    asked = [node for node in ranked if node not in (own, asker)]
    owner = ranked[0]
    sources = [
        Source(node, Question.LOOKUP) for node in asked if node in holders and node != owner
    ][: rules.holders_asked_max]
    if asker or owner == own:
        return tuple(sources)
    to_owner = Source(owner, Question.FETCH)
    return (to_owner, *sources[:1]) if owner in holders else (*sources[:1], to_owner)


def judge_keeping(
    size_bytes: int | None,
    request_count: int,
    rules: SharingRules,
    *,
    is_owner: bool,
    is_predicted: bool = False,
) -> Keeping:
    """What to do with an object of this size that a peer has; None: of unknown size.

    The owner keeps what it is responsible for without waiting for a second request.
    """
    if size_bytes is not None and size_bytes > rules.popular_bytes_max:
        return Keeping.STREAM
    if is_predicted:
        return Keeping.STORE
    if size_bytes is None or size_bytes > rules.copy_bytes_max:
        is_worth = request_count >= rules.popular_after
    else:
        is_worth = is_owner or request_count >= rules.copy_after
    return Keeping.STORE if is_worth else Keeping.STREAM

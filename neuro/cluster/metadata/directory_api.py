"""What the nodes of a cluster tell each other about what they hold, and who is there.

Owns the terms and protocols through which a node's edge speaks with the control plane: entries,
nodes, the log of purges. Never content, and never a URL in clear: a key goes out as its hash. It
exists below both sides, so that neither `edge` nor `cluster` knows the other, and any control plane
that keeps these promises can stand behind it (tests/cluster/control_plane).

Entries are of the few objects that all gain from knowing (announce_policy.py).

Everything here is advice but for the purges: an entry may name a node that has evicted the object a
moment ago. Whoever fetches from a node verifies the hash, and falls through to the next source.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, Protocol

from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache.purge_rule import Purge

KEY_HASH_BYTES: Final = 16
_PERSON: Final = b"nc-cache-key"
LOAD_MAX: Final = 1_000


class PurgeRefused(NeuroCacheError):
    """The log of purges did not take it; certainly nothing was purged anywhere."""

    code = "purge_no_quorum"


class PurgeUncertain(NeuroCacheError):
    """The log may have taken it, or may yet; to purge again is safe, and the thing to do."""

    code = "purge_uncertain"


def hash_key(key: bytes) -> bytes:
    """A stored key, that of a variant included, as the cluster names it: 16 bytes.

    The slab's own hash is keyed with a secret of each arena, so two nodes cannot compare it.
    The twin of `digestOf` in zig/src/slab/change_feed.zig.
    """
    return blake2b(key, digest_size=KEY_HASH_BYTES, person=_PERSON).digest()


@dataclass(frozen=True, slots=True)
class Holding:
    """An object that this node holds. `content_hash` is SHA-256 of the body as stored."""

    key_hash: bytes
    content_hash: bytes
    size_bytes: int
    expires_at: int
    """Wall seconds from which it is stale; 2**32 - 1: never."""


@dataclass(frozen=True, slots=True)
class CacheEntry:
    """One object, and who holds it. `nodes` are ids of live nodes, sorted; never empty."""

    key_hash: bytes
    content_hash: bytes
    size_bytes: int
    nodes: tuple[int, ...]
    expires_at: int
    access_count: int
    """Of all nodes, as far as they have told; saturates, and starts anew with new content."""


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """One node. `content_address` is where peers fetch objects from it; empty: nowhere."""

    id: int
    content_address: str
    epoch: int
    """Another one each time it begins anew with nothing announced."""
    is_alive: bool
    load: int = 0
    """0 (idle) to LOAD_MAX, as it last said."""


class Metadata(Protocol):
    """Who has what. Calls never wait and never do I/O; all belong to one event loop."""

    def find(self, key_hash: bytes) -> CacheEntry | None:
        """The entry as this node's replica knows it; None when no live node holds it."""
        ...

    def announce(self, holding: Holding) -> None:
        """This node holds it. Sent within 100 ms, together with others."""
        ...

    def withdraw(self, key_hash: bytes) -> None:
        """This node does not hold it any more. The later of two calls for a key wins."""
        ...

    def count_access(self, key_hash: bytes, count: int = 1) -> None:
        """It was asked for here. Sent now and then; counts beyond a bound are left out."""
        ...

    def nodes(self) -> tuple[NodeInfo, ...]:
        """Nodes whose lease runs, sorted by id, this one included: those to place objects on."""
        ...

    def report_load(self, load: int) -> None:
        """What others are told with the next renewal of the lease."""
        ...


class Membership(Protocol):
    """Leases of nodes. A node whose lease has run out is not in `Metadata.nodes`, and all that it
    announced is withdrawn with it; back again, it has another epoch and announces anew."""

    @property
    def own(self) -> NodeInfo | None:
        """This node as the cluster sees it; None while it has no lease."""
        ...

    def watch_epoch(self, listener: Callable[[int], None]) -> Callable[[], None]:
        """Calls with this node's epoch, now if there is one, and when it has a new one.

        Whoever announces then says everything that the node holds: nothing said before counts.
        """
        ...

    def begin_anew(self) -> None:
        """Asks for another epoch: what was said may be wrong, and is withdrawn with the old one."""
        ...


@dataclass(frozen=True, slots=True)
class Replay:
    """Purges in order. `is_complete` False: some before them are forgotten, and may have named
    anything."""

    purges: tuple[Purge, ...]
    is_complete: bool = True


@dataclass(frozen=True, slots=True)
class PurgeProgress:
    """Where a purge is in force. Ids, sorted; `pending` live ones of which it is not known."""

    applied: tuple[int, ...]
    pending: tuple[int, ...]
    down: tuple[int, ...]
    """Without a lease; it will not serve older objects before it has carried the purge out."""


class SharedPurgeLog(Protocol):
    """The purges of all nodes, in one order. Sequence numbers begin with 1, without gaps.

    Who fetches from a peer sends `position` along, and a peer whose own is lower answers that it
    does not have the object: it may hold what the asking node was told to forget.
    """

    @property
    def identity(self) -> bytes:
        """16 bytes that name this log: a position in another one means nothing here."""
        ...

    @property
    def position(self) -> int:
        """Up to here every purge is in force in this node, durably."""
        ...

    @property
    def last_sequence(self) -> int:
        """Of the newest purge that this node's replica knows; 0: there was none."""
        ...

    @property
    def is_current(self) -> bool:
        """Whether, since its start, the replica has been as new as any acknowledged purge."""
        ...

    @property
    def has_left(self) -> bool:
        """Whether this node was removed from the group, and hears of no purge any more."""
        ...

    async def append(self, purge: Purge) -> int:
        """Makes it durable in the group, and gives its sequence number.

        Raises:
            PurgeRefused: there is no quorum, or too much is on its way.
            PurgeUncertain: nobody knows.
            PurgeInvalid: it is longer than a purge may be.
        """
        ...

    def replay(self, after: int) -> Replay:
        """Purges with greater sequence numbers that are known here."""
        ...

    def mark_applied(self, sequence: int) -> None:
        """Everything up to here is in force in this node, durably; others are told soon."""
        ...

    async def wait_applied(self, sequence: int, timeout_s: float) -> PurgeProgress:
        """Waits until every live node has applied it, or for so long; who has."""
        ...

    def watch_purges(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls when purges came, or `is_current` or `has_left` became true; the result ends it."""
        ...


class ControlPlane(Protocol):
    """The four services of one control plane, as a node uses them."""

    @property
    def metadata(self) -> Metadata:
        """Who has what."""
        ...

    @property
    def membership(self) -> Membership:
        """Who is there."""
        ...

    @property
    def purges(self) -> SharedPurgeLog:
        """What must be forgotten."""
        ...

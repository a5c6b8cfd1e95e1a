"""Settings for cache sharing. zig/src/fetch/peers applies them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from neuro.util.deadlines import scale_deadline

MIB: Final = 1 << 20
LEARNED_BYTES_MAX: Final = 4 * MIB
"""Value of `learned_bytes_max` with prediction, which learns only from responses that the node has
stored. It covers pages, subresources and most video segments.
"""


class Handling(IntEnum):
    """What a node does with a peer's object. Mirrored in zig/src/shared/cluster.zig."""

    PROXY = 0
    COPY = 1
    REDIRECT = 2


@dataclass(frozen=True, slots=True)
class SharingRules:
    """Size thresholds for peers' objects, and timeouts for peer requests.

    Mirrored in zig/src/shared/cluster.zig, where `Rules.decide` applies the thresholds.
    """

    copy_bytes_max: int = 50 * MIB
    """Larger objects are copied only if they are popular."""
    proxy_bytes_max: int = 100 * MIB
    """For larger objects that are not copied, the client is redirected to the peer if possible."""
    learned_bytes_max: int = 0
    """Size below which a browser's request copies even a cold object; see `LEARNED_BYTES_MAX`."""
    directory_timeout_ms: int = scale_deadline(250)
    """How long a miss for a listed key waits for this node's own object directory."""
    connect_timeout_ms: int = scale_deadline(750)
    """How long an owner keeps a peer waiting while it cannot connect to the origin."""
    lookup_timeout_ms: int = scale_deadline(1_000)
    """For a cached object. A peer that takes longer is slower than most origins."""
    silent_timeout_ms: int = scale_deadline(2_500)
    """Between heartbeats or bytes. After this, the peer is dead, paused or partitioned."""

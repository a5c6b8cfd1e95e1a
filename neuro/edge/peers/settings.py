"""Settings for cache sharing. zig/src/fetch/peers applies them."""

from __future__ import annotations

from typing import Final

from neuro.abi.records import SharingRules
from neuro.util.deadlines import scale_deadline

MIB: Final = 1 << 20
LEARNED_BYTES_MAX: Final = 4 * MIB
"""Value of `learned_bytes_max` with prediction, which learns only from responses that the node has
stored. It covers pages, subresources and most video segments.
"""
SHARING_RULES: Final = SharingRules(
    copy_bytes_max=50 * MIB,
    proxy_bytes_max=100 * MIB,
    learned_bytes_max=0,
    directory_timeout_ms=scale_deadline(250),
    connect_timeout_ms=scale_deadline(750),
    lookup_timeout_ms=scale_deadline(1_000),
    silent_timeout_ms=scale_deadline(2_500),
)
"""Size thresholds for peers' objects, and timeouts for peer requests, for a node without
prediction. `Rules` in zig/src/shared/cluster.zig documents and applies them.
"""

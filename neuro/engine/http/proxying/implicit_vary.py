"""The headers of XHR, JSON and prefetch requests; see zig/src/rules/implicit_vary.zig."""

from __future__ import annotations

from itertools import chain
from typing import Final

_PURPOSES: Final = (b"sec-purpose", b"purpose", b"x-moz", b"x-purpose")
GROUPS: Final = {
    b"accept": (b"accept",),
    b"content-type": (b"content-type",),
    b"x-requested-with": (b"x-requested-with",),
    b"sec-purpose": _PURPOSES,
}
"""Lower-case names of fields, by the one that stands for those of the same meaning."""
IMPLICIT_VARY_NAMES: Final = frozenset(chain.from_iterable(GROUPS.values()))

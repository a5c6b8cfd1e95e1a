"""Detection of XHR, JSON and prefetch requests. Wraps zig/src/rules/implicit_vary.zig."""

from __future__ import annotations

from collections.abc import Container
from itertools import chain
from typing import Final, cast

from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule

_PURPOSES: Final = (b"sec-purpose", b"purpose", b"x-moz", b"x-purpose")
GROUPS: Final = {
    b"accept": (b"accept",),
    b"content-type": (b"content-type",),
    b"x-requested-with": (b"x-requested-with",),
    b"sec-purpose": _PURPOSES,
}
"""Lower-case names of fields, by the one that stands for those of the same meaning."""
IMPLICIT_VARY_NAMES: Final = frozenset(chain.from_iterable(GROUPS.values()))


def is_browser_prefetch(fields: Headers, groups: Container[bytes] = GROUPS) -> bool:
    """Whether this is a browser prefetch that the response to a normal request would satisfy."""
    return cast("bool", call_caching_rule("is_browser_prefetch", fields, _exemptions(groups)))


def _exemptions(groups: Container[bytes]) -> list[bool]:
    return [name not in groups for name in GROUPS]

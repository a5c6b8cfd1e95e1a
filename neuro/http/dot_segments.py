"""Removal of `.` and `..` segments from a request target (RFC 3986 section 5.2.4).

The engine does this for client requests (zig/src/http/dot_segments.zig). This module serves URLs
that arrive in other ways: purges, `ctl explain`, prefetches and requests from peers.
"""

from __future__ import annotations

import re
from typing import Final

_DOT_SEGMENT: Final = re.compile(rb"/(?:\.|%2e){1,2}(?:/|\Z)", re.IGNORECASE)


def remove_dot_segments(target: bytes) -> bytes:
    """Resolve `.` and `..` in the path of an origin-form target; a dot may be written as `%2e`.

    All other bytes stay as they are, including escapes, empty segments and the query.
    """
    path, mark, query = target.partition(b"?")
    if _DOT_SEGMENT.search(path) is None:
        return target
    kept: list[bytes] = []
    is_dot_segment = False
    for segment in path.split(b"/")[1:]:
        name = segment.lower().replace(b"%2e", b".")
        is_dot_segment = name in (b".", b"..")
        if not is_dot_segment:
            kept.append(segment)
        elif name == b".." and kept:
            kept.pop()
    if is_dot_segment:  # A final dot segment names a directory.
        kept.append(b"")
    return b"/" + b"/".join(kept) + mark + query

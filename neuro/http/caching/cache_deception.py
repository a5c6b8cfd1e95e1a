"""Web cache deception check. Wraps zig/src/http/caching/content_type.zig."""

from __future__ import annotations

from typing import cast

from neuro.native import call_caching_rule


def is_deceptive(target_uri: bytes, content_type: bytes | None) -> bool:
    """Whether the path has the extension of a static file, but the Content-Type disagrees."""
    return cast("bool", call_caching_rule("is_deceptive", target_uri, content_type))

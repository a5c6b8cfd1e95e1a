"""The headers and cookies that keep a response out of the cache, and the setting that helps.

A cause is `KIND:NAME`, such as `header:x-app-version`. Wraps zig/src/access_log/causes.zig.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro import native

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config.sites.schema import KeyConfig

_KEY_LISTS: Final = ("headers", "ignored_headers", "cookies")


class Suggestion(NamedTuple):
    """A suggested configuration change.

    `text` tells the operator when the change is appropriate, and `lines` are the TOML lines to add
    to the site's `[[site]]` table.
    """

    text: str
    lines: list[str]


def list_causes(reason: str, request_causes: bytes, response_head: bytes = b"") -> tuple[str, ...]:
    """Return the causes behind a reason code. `?` stands for whatever is omitted from a name.

    Args:
        request_causes: The lines that the engine has written.
        response_head: The header lines of the origin's response.
    """
    found = native.call_caching_rule("list_causes", reason.encode(), request_causes, response_head)
    return tuple(found.decode("ascii").split(",")) if found else ()


def suggest_for_causes(
    path: str, reason: str, causes: Sequence[str], key: KeyConfig | None = None
) -> Suggestion | None:
    """Suggest the setting that removes `causes` for the path pattern `path`.

    A suggested list starts with its values in `key`. Returns None if the origin or a rule excludes
    the response on purpose, or if no setting is likely to be safe.
    """
    current = [[name.encode() for name in getattr(key, each)] if key else [] for each in _KEY_LISTS]
    texts = (text.encode(errors="replace") for text in (path, reason, ",".join(causes)))
    found = native.call_caching_rule("suggest_for_causes", *texts, current)
    return Suggestion(found[0].decode(), found[1].decode().split("\n")) if found else None

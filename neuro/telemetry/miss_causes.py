"""The headers and cookies that keep a response out of the cache, and the setting that helps.

A cause is `KIND:NAME`, such as `header:x-app-version`. Wraps zig/src/access_log/causes.zig.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from neuro.abi import calls
from neuro.abi.records import CauseKey

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config.sites.schema import KeyConfig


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
    found = calls.list_causes(reason.encode(), request_causes, response_head)
    return tuple(found.decode("ascii").split(",")) if found else ()


def suggest_for_causes(
    path: str, reason: str, causes: Sequence[str], key: KeyConfig | None = None
) -> Suggestion | None:
    """Suggest the setting that removes `causes` for the path pattern `path`.

    A suggested list starts with its values in `key`. Returns None if the origin or a rule excludes
    the response on purpose, or if no setting is likely to be safe.
    """
    current = CauseKey(key.headers, key.ignored_headers, key.cookies) if key else CauseKey()
    texts = [text.encode(errors="replace") for text in (path, reason, ",".join(causes))]
    found = calls.suggest_for_causes(texts[0], texts[1], texts[2], current)
    return Suggestion(found.text.decode(), found.lines.decode().split("\n")) if found else None

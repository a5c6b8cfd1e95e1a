"""The only parser of the scheme, authority and target of a cache key.

It is separate from `neuro.engine.cache.key`, because the extensions and the sandboxed parser need
it too. Clients choose keys, so it accepts any input.
"""

from __future__ import annotations

import re
from typing import Any, AnyStr, Final, NamedTuple

_PATTERN: Final = r"((?:(https?)://([^/]*))?)(.*)"
_BY_TYPE: Final[dict[type, re.Pattern[Any]]] = {
    str: re.compile(_PATTERN, re.DOTALL),
    bytes: re.compile(_PATTERN.encode(), re.DOTALL),
}


class KeyParts[AnyStr: (bytes, str)](NamedTuple):
    """The parts of a key, which equals `base + target`. Any of them can be empty."""

    base: AnyStr
    """The scheme, `://` and the authority."""
    scheme: AnyStr
    authority: AnyStr
    """The host and port. It is empty for an HTTP/1.0 request without `Host`."""
    target: AnyStr
    """The path and query, with the key's suffix if it has one."""


def split_key[AnyStr: (bytes, str)](key: AnyStr) -> KeyParts[AnyStr]:
    """Split a site's primary cache key, its URL or a prefix. Any other key has only a target."""
    match = _BY_TYPE[type(key)].match(key)
    assert match is not None
    return KeyParts(*match.groups(key[:0]))

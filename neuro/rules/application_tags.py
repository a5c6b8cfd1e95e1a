"""Translation of an application's tag header (`site.purge.tag_header`) to `Surrogate-Key`.

It happens when the origin's response arrives, so all later steps know only the standard header.
Two implicit tags give purges the effect that the application expects from a Varnish ban: one is on
every such response, and one is on each response whose tags cannot all be stored.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.http.caching.surrogate_headers import parse_tags

if TYPE_CHECKING:
    from neuro.config.sites.purge import PurgeConfig
    from neuro.http.headers import Headers

_STANDARD_HEADER: Final = b"Surrogate-Key"


def make_all_tag(request_header: bytes) -> bytes:
    """Return the tag of all responses that can be purged with this request header."""
    return b"neurocache:all:" + request_header


def make_overflow_tag(request_header: bytes) -> bytes:
    """Return the tag of responses that lost tags. Every purge with this header includes it."""
    return b"neurocache:overflow:" + request_header


def translate_tag_header(headers: Headers, config: PurgeConfig) -> Headers:
    """Replace the site's tag header in a response by `Surrogate-Key`, with the implicit tags."""
    name = (config.tag_header or "").lower().encode("ascii")
    if not name or name not in headers:
        return headers
    standard = _STANDARD_HEADER.lower()
    tags = b" ".join((*headers.get_all(name), *headers.get_all(standard)))
    others = headers.without(name, standard)
    # The implicit tags come first, because tags beyond the limits are dropped.
    value = make_all_tag(config.request_header_name) + b" " + tags
    translated = others.append(_STANDARD_HEADER, value)
    if set(tags.replace(b",", b" ").split()).issubset(parse_tags(translated)):
        return translated
    overflow = make_overflow_tag(config.request_header_name)
    return others.append(_STANDARD_HEADER, overflow + b" " + value)

"""Surrogate-Control, the older way of an origin to speak to the CDN alone, and surrogate keys.

Owns the field's grammar, which is neither Cache-Control's nor a structured field: directives may be
targeted at one device, and `max-age` may carry an extension. Never leaves this CDN: the field is
taken out of what clients get, as its specification asks of the last surrogate.

Source: W3C Note "Edge Architecture Specification" 1.0, sections 2.2 and 2.3. A CDN-Cache-Control
(RFC 9213) in the same response goes before it.
"""

from __future__ import annotations

import re
from typing import Final

from neuro.http.headers import Header, Headers

SURROGATE_CONTROL: Final = b"surrogate-control"
DEVICE_TOKEN: Final = b"NeuroCache"
"""Our name in Surrogate-Capability; directives targeted at it are for us."""
CAPABILITY: Final = DEVICE_TOKEN + b'="Surrogate/1.0"'

_MAX_AGE: Final = re.compile(rb"([0-9]+)(?:\+([0-9]+))?")
# A cache far from its origin is what no-store-remote speaks of.
_PLAIN: Final = {b"no-store": b"no-store", b"no-store-remote": b"no-store"}

Pairs = list[tuple[bytes, bytes | None]]
SURROGATE_KEY: Final = b"surrogate-key"
CACHE_TAG: Final = b"cache-tag"
TAG_FIELDS: Final = (SURROGATE_KEY, CACHE_TAG)
_TAG_NAMES: Final = frozenset(TAG_FIELDS)

TAG_BYTES_MAX: Final = 1_024
"""What Fastly and Cloudflare take; a longer one is passed over."""
TAGS_MAX: Final = 1_000
TAG_BLOCK_BYTES_MAX: Final = 16_384
"""Of all tags of a response with their separators; what is beyond is passed over."""

_TAG: Final = re.compile(rb"[!-+\--~]+")  # visible, and no comma
_SPACES: Final = re.compile(rb"[ \t]+")


def parse_surrogate_control(fields: Headers) -> Pairs | None:
    """Directives (lower-case name, argument) in Cache-Control's terms; None: nothing for us.

    What is targeted at this device replaces an untargeted directive of the same name; what is
    targeted at others, and what is malformed or unknown, is passed over. A freshness extension
    becomes stale-while-revalidate and stale-if-error.
    """
    chosen: dict[bytes, bytes] = {}
    own: set[bytes] = set()
    for member in fields.list_members(SURROGATE_CONTROL):
        directive, semicolon, target = member.partition(b";")
        name, equals, argument = directive.rstrip(b" \t").partition(b"=")
        name = name.lower()
        if semicolon and target.strip(b" \t").lower() != DEVICE_TOKEN.lower():
            continue
        if name not in _PLAIN and (name != b"max-age" or not _MAX_AGE.fullmatch(argument)):
            continue
        if name in _PLAIN and equals:
            argument = b""  # what forbids still does
        if semicolon or name not in own:
            chosen[name] = argument
        if semicolon:
            own.add(name)
    if not chosen:
        return None
    pairs: Pairs = [(_PLAIN[name], None) for name in chosen if name in _PLAIN]
    match = _MAX_AGE.fullmatch(chosen.get(b"max-age", b""))
    if match is not None:
        pairs.append((b"max-age", match[1]))
        if match[2] is not None:
            pairs.append((b"stale-while-revalidate", match[2]))
            pairs.append((b"stale-if-error", match[2]))
    return pairs


def capability_line(request: Headers) -> Header:
    """Surrogate-Capability with this device added to what an operator has written for a site.

    What surrogates before us say of themselves does not get here
    (neuro.http.proxying.forwarding_headers).
    Source: Edge Architecture Specification section 2.2.
    """
    known = request.combined(b"surrogate-capability")
    return (b"Surrogate-Capability", CAPABILITY if known is None else known + b", " + CAPABILITY)


# -- Surrogate keys: names that an origin gives to responses, so that they can be purged by name.


def is_tag(text: bytes) -> bool:
    """Whether a purge may name it: visible ASCII without commas, not too long."""
    return len(text) <= TAG_BYTES_MAX and _TAG.fullmatch(text) is not None


def parse_tags(fields: Headers) -> tuple[bytes, ...]:
    """The tags of a response in the order in which they came, each once.

    Both fields may be given. Spaces and commas separate in both: a tag holds neither.
    """
    if not fields.has_any(_TAG_NAMES):
        return ()
    found: dict[bytes, None] = {}
    remaining = TAG_BLOCK_BYTES_MAX
    for name in TAG_FIELDS:
        for value in fields.get_all(name):
            for tag in _SPACES.split(value.replace(b",", b" ").strip(b" \t")):
                if not is_tag(tag) or tag in found or len(found) == TAGS_MAX:
                    continue
                remaining -= len(tag) + 1
                if remaining < 0:
                    return tuple(found)
                found[tag] = None
    return tuple(found)

"""Cache keys, which determine the requests that share a cached response.

This module takes apart the primary keys that the engine builds (zig/src/rules/cache_key.zig), and
defines variant keys. Dot segments are removed, but a target is never percent-decoded: the origin
receives the same bytes as the key contains (docs/development/decisions/0010). Keys are only hashed
and compared, never used as file names.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from neuro.abi import calls
from neuro.util.key_parts import split_key

SITE_PREFIX: Final = b"http://"
SITE_PREFIXES: Final = (SITE_PREFIX, b"https://")
"""Each scheme has its own key, because an origin may redirect one scheme to the other."""
OBJECT_PREFIX: Final = b"cache:"
OBJECT_PATH: Final = b"/cache/"
"""Path prefix of the object API, on hosts that have no site or are listed in `objects.hosts`."""
KEY_BYTES_MAX: Final = 16_384
_IMPLICIT_VARY_SUFFIX: Final = b"#"
"""Key suffix for XHR, JSON and prefetch requests (implicit Vary). No request target contains it."""
# No site or object key has this prefix, so a client cannot request a variant key directly.
_VARIANT_PREFIX: Final = b"vary:"


def site_key(
    authority: bytes, target: bytes, *, scheme: bytes = b"http", has_implicit_vary: bool = False
) -> bytes:
    """Build the primary cache key of a URL that the site's key settings have been applied to.

    `neuro.edge.sites.rule_table.RuleTable.make_key` applies them.

    Args:
        authority: Host and optional port, already normalized by the HTTP parser.
        target: Path and query.
        has_implicit_vary: Whether this is an XHR, JSON or prefetch request, which gets a separate
            key (`neuro.engine.http.proxying`).
    """
    url = scheme + b"://" + authority + calls.remove_dot_segments(target)
    return with_implicit_vary(url) if has_implicit_vary else url


def with_implicit_vary(url: bytes) -> bytes:
    """Return the separate primary key that a URL has for XHR, JSON and prefetch requests."""
    return url + _IMPLICIT_VARY_SUFFIX


def normalize_prefix(prefix: bytes) -> bytes:
    """Remove dot segments from the start of a site key; its last segment may be incomplete."""
    target = target_of(prefix)
    directory = target[: target.partition(b"?")[0].rfind(b"/") + 1]
    rest = target[len(directory) :]
    return prefix.removesuffix(target) + calls.remove_dot_segments(directory) + rest


def has_implicit_vary(key: bytes) -> bool:
    """Whether a primary key is the separate one for XHR, JSON and prefetch requests."""
    return key.endswith(_IMPLICIT_VARY_SUFFIX)


def url_of(key: bytes) -> bytes:
    """Return the URL of a primary cache key, without any implicit Vary suffix."""
    return key.removesuffix(_IMPLICIT_VARY_SUFFIX)


def target_of(key: bytes) -> bytes:
    """Extract the normalized path and query from a site's primary cache key."""
    return split_key(url_of(key)).target


def with_scheme(key: bytes, scheme: bytes) -> bytes:
    """Return a site's primary cache key, or a prefix of one, with another scheme."""
    return scheme + key.removeprefix(split_key(key).scheme)


def to_reference(url: str) -> str:
    """Return a same-host relative reference to an absolute URL.

    A reference that starts with two slashes would name another host, and any client can request
    such a path. Browsers treat a backslash as a slash. Source: RFC 3986 section 4.2.
    """
    target = split_key(url).target
    return f"/.{target}" if target.startswith(("//", "/\\")) else target


def both_schemes(start: bytes) -> tuple[bytes, ...]:
    """Expand a cache key prefix to its HTTP and HTTPS forms, so that a purge covers both."""
    if not start.startswith(SITE_PREFIXES):
        return (start,)
    return with_scheme(start, b"http"), with_scheme(start, b"https")


def all_keys(url: bytes) -> tuple[bytes, ...]:
    """Return every primary cache key of a URL: both schemes, with and without implicit Vary.

    Purges and invalidations must cover all of them. An object API key is returned unchanged.
    """
    schemes = both_schemes(url)
    return (
        schemes
        if len(schemes) == 1
        else (*schemes, *(key + _IMPLICIT_VARY_SUFFIX for key in schemes))
    )


def object_key(path: bytes) -> bytes:
    """Build the cache key for an object API path, ignoring any query string."""
    return OBJECT_PREFIX + path.partition(b"?")[0]


@lru_cache(64)  # The steps that handle one object call it repeatedly.
def primary_of(key: bytes) -> bytes:
    """Extract the primary cache key from a variant key; return any other key unchanged.

    Mirrored in `primaryOf` in zig/src/slab/purge/purge.zig.
    """
    if not key.startswith(_VARIANT_PREFIX):
        return key
    at = key.find(b":", len(_VARIANT_PREFIX)) + 1
    while 0 < at < len(key):
        if key[at : at + 1] == b"-":
            at += 1
            continue
        colon = key.find(b":", at)
        digits = key[at:colon] if colon > 0 else b""
        if not digits.isdigit():
            return key
        at = colon + 1 + int(digits)
        if at == len(key):
            return key[colon + 1 :]
    return key


def variant_key(primary: bytes, nonce: int, suffix: bytes) -> bytes | None:
    """Build the cache key of a variant, or return None if it would exceed `KEY_BYTES_MAX`."""
    key = b"%b%d:%b%d:%b" % (_VARIANT_PREFIX, nonce, suffix, len(primary), primary)
    return key if len(key) <= KEY_BYTES_MAX else None


def with_nonce(key: bytes, nonce: int) -> bytes:
    """Return the key that the same variant has under the Vary marker with this nonce."""
    return b"%b%d%b" % (_VARIANT_PREFIX, nonce, key[key.index(b":", len(_VARIANT_PREFIX)) :])

"""Cache keys: which requests share a stored response.

Owns the form of keys as the engine makes them, the query rules of a site, and the form of variant
keys. Removes dot segments, but never decodes a target: the origin receives the bytes of the key
(docs/development/decisions/0010). A key is only ever hashed and compared, never a file name.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final

from neuro.http.caching.vary import SelectingValues
from neuro.http.dot_segments import remove_dot_segments

SITE_PREFIX: Final = b"http://"
SITE_PREFIXES: Final = (SITE_PREFIX, b"https://")
"""A page has a key for each scheme: an application may send the clients of one to the other."""
OBJECT_PREFIX: Final = b"cache:"
OBJECT_PATH: Final = b"/cache/"
"""Path prefix of the object API, on hosts that have no site or are listed in `objects.hosts`."""
KEY_BYTES_MAX: Final = 16_384
PARAMETERS_MAX: Final = 128
"""A query with more of them stays as it came, so that nobody buys sorting with a long URL."""
_OTHERWISE: Final = b"#"
"""At the end of the key of whoever asks for another answer than the page, and in no target."""
# No site or object key starts so, hence no client can ask for a variant by its key.
_VARIANT_PREFIX: Final = b"vary:"
# No field has such a name.
_FLIGHT_NAME: Final = b":flight"
_DIGEST_BYTES: Final = 16

PLACE: Final = b"/cache/.nodes/"


@dataclass(frozen=True, slots=True)
class QueryRules:
    """Which parameters of a query are part of the key, and whether the scheme is; a name may end
    with `*`.

    The twin of `Site.appendTarget` in zig/src/rules/sites.zig: one request, one key, whichever
    side makes it. Parameters are split at `&` only and compared byte for byte.
    """

    counts_scheme: bool = True
    keeps_query: bool = True
    allow: tuple[bytes, ...] | None = None
    deny: tuple[bytes, ...] = ()
    sorts: bool = False

    @property
    def is_plain(self) -> bool:
        """Whether every target is its own normal form."""
        return self.keeps_query and self.allow is None and not self.deny and not self.sorts

    def normalise(self, target: bytes) -> bytes:
        """The target with what does not count left out, which is also what the origin is sent."""
        path, mark, query = target.partition(b"?")
        if self.is_plain or not mark:
            return target
        if not self.keeps_query:
            return path
        kept = [part for part in query.split(b"&") if part and self._keeps(_name_of(part))]
        if len(kept) > PARAMETERS_MAX:
            return target
        if self.sorts:
            kept.sort(key=_name_of)
        return path + b"?" + b"&".join(kept) if kept else path

    def account(self, target: bytes) -> list[tuple[bytes, bool]]:
        """Each parameter of a target's query, as it came, and whether it counts."""
        parts = [part for part in target.partition(b"?")[2].split(b"&") if part]
        kept = self.normalise(target).partition(b"?")[2].split(b"&")
        return [(part, part in kept) for part in parts]

    def _keeps(self, name: bytes) -> bool:
        if self.allow is not None and not _is_listed(self.allow, name):
            return False
        return not _is_listed(self.deny, name)


def _name_of(part: bytes) -> bytes:
    return part.partition(b"=")[0]


def _is_listed(entries: tuple[bytes, ...], name: bytes) -> bool:
    return any(
        name.startswith(entry[:-1]) if entry.endswith(b"*") else name == entry for entry in entries
    )


PLAIN_QUERY: Final = QueryRules()


def site_key(
    authority: bytes,
    target: bytes,
    query: QueryRules = PLAIN_QUERY,
    *,
    scheme: bytes = b"http",
    is_otherwise: bool = False,
) -> bytes:
    """The primary key of a site's request; the authority is normalised by the parser.

    Args:
        is_otherwise: whether it asks for another answer than the page (neuro.http.proxying.implicit_vary).
    """
    if not query.counts_scheme:
        scheme = b"http"
    mark = _OTHERWISE if is_otherwise else b""
    return scheme + b"://" + authority + query.normalise(remove_dot_segments(target)) + mark


def normalize_prefix(prefix: bytes) -> bytes:
    """Remove dot segments from the start of a site key; its last segment may be incomplete."""
    authority = prefix.partition(b"://")[2].partition(b"/")[0]
    target = target_of_key(prefix, authority)
    directory = target[: target.partition(b"?")[0].rfind(b"/") + 1]
    return prefix.removesuffix(target) + remove_dot_segments(directory) + target[len(directory) :]


def is_otherwise(key: bytes) -> bool:
    """Whether a primary key is of those who ask for another answer than the page."""
    return key.endswith(_OTHERWISE)


def url_of(key: bytes) -> bytes:
    """The URL of a primary key, however it was asked for."""
    return key.removesuffix(_OTHERWISE)


def target_of_key(key: bytes, authority: bytes) -> bytes:
    """The target that a site's primary key was made of, with its query rules applied."""
    return url_of(key)[key.index(b"://") + 3 + len(authority) :]


def both_schemes(start: bytes) -> tuple[bytes, ...]:
    """The start of a primary key, for each scheme: who purges pages means them for all clients."""
    scheme, separator, rest = start.partition(b"://")
    if scheme + separator not in SITE_PREFIXES:
        return (start,)
    return tuple(prefix + rest for prefix in SITE_PREFIXES)


def all_keys(url: bytes) -> tuple[bytes, ...]:
    """The primary keys of a URL, by which scheme and how ever it is asked for: who changes or
    purges a page means all of them. An object has one."""
    schemes = both_schemes(url)
    return schemes if len(schemes) == 1 else (*schemes, *(key + _OTHERWISE for key in schemes))


def object_key(path: bytes) -> bytes:
    """The key of the object API; the query, if any, is not part of it."""
    return OBJECT_PREFIX + path.partition(b"?")[0]


def target_uri_keys(uri: bytes) -> tuple[bytes, ...]:
    """The primary keys of an absolute http or https URI; none for other schemes."""
    scheme, separator, rest = uri.partition(b"://")
    if not separator or scheme.lower() not in (b"http", b"https") or not rest:
        return ()
    return all_keys(SITE_PREFIX + rest)


def primary_of(key: bytes) -> bytes:
    """The primary key of a stored key, which for a variant is its end.

    The twin of `primaryOf` in zig/src/slab/purge.zig.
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


def variant_suffix(names: tuple[bytes, ...], values: SelectingValues) -> bytes:
    """Names and values with their lengths before them, so that no value imitates a separator."""
    parts: list[bytes] = []
    for name, value in zip(names, values, strict=True):
        parts.append(b"%d:%b" % (len(name), name))
        parts.append(b"-" if value is None else b"%d:%b" % (len(value), value))
    return b"".join(parts)


def flight_key(primary: bytes, names: tuple[bytes, ...], values: SelectingValues) -> bytes:
    """The key of requests that are on their way with these values; nothing is stored there.

    They are digested, because clients choose their length and some keys are remembered.
    """
    digest = hashlib.blake2b(variant_suffix(names, values), digest_size=_DIGEST_BYTES).digest()
    suffix = variant_suffix((_FLIGHT_NAME,), (digest,))
    return b"%b0:%b%d:%b" % (_VARIANT_PREFIX, suffix, len(primary), primary)


def variant_key(primary: bytes, nonce: int, suffix: bytes) -> bytes | None:
    """The key of a variant, or None when it would be longer than a key may be."""
    key = b"%b%d:%b%d:%b" % (_VARIANT_PREFIX, nonce, suffix, len(primary), primary)
    return key if len(key) <= KEY_BYTES_MAX else None


def nonce_of(key: bytes, name: bytes) -> int | None:
    """The nonce in the key of a variant that this name selects first; None of any other key."""
    nonce, _, suffix = key.removeprefix(_VARIANT_PREFIX).partition(b":")
    is_meant = key.startswith(_VARIANT_PREFIX) and suffix.startswith(b"%d:%b" % (len(name), name))
    return int(nonce) if is_meant else None


def is_of_nodes(key: bytes) -> bool:
    """Whether an object's key is one that only nodes may ask for."""
    return key.startswith(object_key(PLACE))

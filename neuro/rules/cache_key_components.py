"""What of a request is part of a site's cache keys: parameters, fields, cookies, device classes.

Owns how the last three enter the key: as fields that the site's responses vary by, so that the
rules of Vary find, bound and invalidate them, and the native engine leaves them alone. Never:
parsing of Vary.

What a client sends under the names used here is dropped. Values of cookies are put into hexadecimal
digits, so that no normalisation of field values makes two of them one.
"""

from __future__ import annotations

import re
from binascii import hexlify
from functools import lru_cache
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from neuro.cache.key import QueryRules
from neuro.http.caching.vary import add_vary
from neuro.http.proxying.cookie_header_wildcards import is_listed
from neuro.http.proxying.ignored_cookies import parse_cookies
from neuro.rules.signed_urls import PARAMETERS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.config.sites.schema import KeyConfig, SiteConfig
    from neuro.http.headers import Header, Headers

DEVICE_FIELD: Final = b"X-Device-Class"
COOKIE_PREFIX: Final = b"x-neurocache-cookie-"
_TABLET: Final = re.compile(rb"iPad|Tablet|PlayBook|Kindle")
_TABLET_UNLESS_MOBILE: Final = re.compile(rb"Silk|Android")
_USER_AGENT_BYTES_MAX: Final = 1_024
"""Only this prefix decides the device class. In-app browsers send up to about 400 bytes."""
# Earlier versions took `*` literally. The mark keeps what they stored from being selected.
_PATTERN_PREFIX: Final = COOKIE_PREFIX + b"~"
_MOBILE: Final = re.compile(rb"Mobi|iPhone|iPod|Windows Phone|BlackBerry|Opera Mini|IEMobile")


@lru_cache(maxsize=256)
def _copies_among(names: tuple[bytes, ...]) -> frozenset[bytes]:
    """The lower-case names that only copies of cookies have."""
    return frozenset(name for name in names if name.startswith(COOKIE_PREFIX))


def is_stand_in(name: bytes) -> bool:
    """Whether a selecting field is this node's own word for what a client has sent otherwise."""
    return name.startswith(COOKIE_PREFIX) or name == DEVICE_FIELD.lower()


def find_keyed_cookies(fields: Headers, selecting: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the cookies of a request that these lower-case selecting names stand for."""
    patterns = [
        name.removeprefix(_PATTERN_PREFIX).removeprefix(COOKIE_PREFIX)
        for name in selecting
        if name.startswith(COOKIE_PREFIX)
    ]
    return [pair for pair in parse_cookies(fields) if is_listed(pair[0].lower(), patterns)]


def _selecting_name(cookie: bytes) -> bytes:
    return (_PATTERN_PREFIX if b"*" in cookie else COOKIE_PREFIX) + cookie.lower()


def _encode_cookies(wanted: bytes, present: list[tuple[bytes, bytes]]) -> list[bytes]:
    """Encode the values of the matching cookies. For a pattern, their names count too."""
    if b"*" not in wanted:
        return [hexlify(value) for name, value in present if name == wanted]
    matching = [pair for pair in present if is_listed(pair[0], (wanted,))]
    matching.sort(key=lambda pair: pair[0])
    if not matching:
        return []
    # A digest, because any number of cookies may match and the length of a key is bounded.
    return [hexlify(sha256(b";".join(map(b"=".join, matching))).digest())]


def device_class(user_agent: bytes | None) -> bytes:
    """`mobile`, `tablet` or `desktop`, as far as a User-Agent tells."""
    text = (user_agent or b"")[:_USER_AGENT_BYTES_MAX]
    if _TABLET.search(text) or _TABLET_UNLESS_MOBILE.search(text.rpartition(b"Mobile")[2]):
        return b"tablet"
    return b"mobile" if _MOBILE.search(text) else b"desktop"


def make_query(config: SiteConfig) -> QueryRules:
    """Which parameters of a URL are part of its key."""
    key = config.key
    deny = [name.encode("ascii") for name in key.ignored_parameters]
    if config.signed.paths:
        deny += PARAMETERS
    return QueryRules(
        counts_scheme=key.scheme,
        keeps_query=key.query == "all",
        allow=tuple(name.encode("ascii") for name in key.query_allow) or None,
        deny=tuple(deny),
        sorts=key.query_sort,
    )


class Selection:
    """What selects among the responses of one URL, beside what they say themselves."""

    def __init__(self, config: KeyConfig) -> None:
        self._headers = tuple(name.encode("ascii") for name in config.headers)
        self._cookies = tuple(name.encode("ascii") for name in config.cookies)
        self._device = config.device
        names = [name.lower() for name in self._headers]
        names += map(_selecting_name, self._cookies)
        names += [DEVICE_FIELD.lower()] if self._device else []
        self.names = tuple(sorted(set(names)))
        self.is_needed = bool(names)
        handled = [b"cookie"] * bool(self._cookies) + [b"user-agent"] * self._device
        self.handled = frozenset(handled)
        """Names in Vary that this selection stands for."""

    def request(self, fields: Headers) -> Headers:
        """The request with the selecting fields in it, and none that the client made up."""
        kept = fields.without_set(_copies_among(fields.names()))
        if self._device:
            kept = kept.without(DEVICE_FIELD)
        lines: list[Header] = []
        if self._cookies:
            present = parse_cookies(fields)
            lines += [
                (_selecting_name(wanted), b"v" + b"-".join(values))
                for wanted in self._cookies
                if (values := _encode_cookies(wanted, present))
            ]
        if self._device:
            lines.append((DEVICE_FIELD, device_class(fields.get(b"user-agent"))))
        return kept.extend(lines) if lines else kept

    def forwarded(self, fields: Headers) -> Headers:
        """The request as the origin may see it: the device class stays, the cookies' copies go."""
        return fields.without_set(_copies_among(fields.names()))

    def response(self, fields: Headers) -> Headers:
        """The response with what it depends on in Vary, for the caches behind this one."""
        for name in self._headers:
            fields = add_vary(fields, name)
        if self._cookies:
            fields = add_vary(fields, b"Cookie")
        return add_vary(fields, b"User-Agent") if self._device else fields

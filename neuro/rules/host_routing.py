"""Mapping of host names to sites: exact name first, then the longest wildcard, then the default.

This module has the lookup for Python and encodes the same table for the engine. Both are mirrored
in zig/src/rules/site_table.zig.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Final, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.config.sites.site_value_types import Network
    from neuro.rules.site_rules import SiteRules

T = TypeVar("T")

_FORMAT_VERSION: Final = 4
ENGINE_SITES_MAX: Final = 4_096  # site_count_max in zig/src/rules/site_table.zig
ENGINE_ROWS_MAX: Final = 16_384  # row_count in zig/src/shared/site_response_counters.zig
# The bits of Flag in zig/src/rules/site_table.zig.
ALWAYS_PYTHON: Final = 1
PYTHON_WITH_COOKIE: Final = 2
PYTHON_WITH_ORIGIN: Final = 4
QUERY_NONE: Final = 8
QUERY_ALLOW: Final = 16
QUERY_SORT: Final = 32
X_CACHE: Final = 64
PYTHON_WITH_DIRECTIVES: Final = 128
PYTHON_BY_HTTP: Final = 256
ANY_SCHEME: Final = 512
PYTHON_WITH_OWN_COOKIE: Final = 16_384
NO_IMPLICIT_VARY_FLAGS: Final = {
    b"accept": 1_024,
    b"content-type": 2_048,
    b"x-requested-with": 4_096,
    b"sec-purpose": 8_192,
}
"""Flags that disable implicit Vary, by header name (neuro.http.proxying.implicit_vary)."""


def host_of(authority: bytes) -> bytes:
    """Return the host of a normalized authority without the port, keeping IPv6 brackets."""
    if authority.startswith(b"["):
        return authority.partition(b"]")[0] + b"]"
    return authority.partition(b":")[0]


class HostTable(Generic[T]):
    """Immutable map from host patterns (`example.com`, `*.example.com` or `*`) to values."""

    def __init__(self, entries: Iterable[tuple[str, T]]) -> None:
        self._exact: dict[bytes, T] = {}
        self._wild: dict[bytes, T] = {}
        self._default: T | None = None
        for host, value in entries:
            if host == "*":
                self._default = value
            elif host.startswith("*."):
                self._wild[host[1:].encode("ascii")] = value
            else:
                self._exact[host.encode("ascii")] = value

    def find(self, authority: bytes) -> T | None:
        """Return the value of the most specific pattern that matches a normalized authority, or
        None.
        """
        if not self._exact and not self._wild:
            return self._default
        host = host_of(authority)
        found = self._exact.get(host)
        if found is not None:
            return found
        position = host.find(b".")
        while position >= 0 and self._wild:
            found = self._wild.get(host[position:])
            if found is not None:
                return found
            position = host.find(b".", position + 1)
        return self._default


def encode_sites(
    sites: Iterable[SiteRules],
    *,
    text_every: int,
    trusted: Iterable[Network] = (),
    alike: Iterable[tuple[SiteRules, Iterable[str]]] = (),
) -> bytes:
    """Serialize the sites' rules in the engine's binary table format.

    Args:
        text_every: Record the URL and headers of one in this many requests for the access log; 0
            for none.
        trusted: Networks of trusted proxies; see zig/src/proxy/client_identity.zig.
        alike: Rules that several sites share, each with the hosts of all those sites.
    """
    blocks = []
    for site, names in (*((site, site.hosts) for site in sites), *alike):
        hosts = [host.encode("ascii") for host in names]
        query = site.query
        blocks.append(
            struct.pack("<I", site.native_flags)
            + b"".join(
                _encode_list(texts)
                for texts in (
                    hosts,
                    query.allow or (),
                    query.deny,
                    site.guarded_paths,
                    site.compression.codings,
                    site.ignored_cookies.patterns,
                )
            )
        )
    networks = [bytes((item.prefixlen,)) + item.network_address.packed for item in trusted]
    head = struct.pack("<II", _FORMAT_VERSION, text_every) + _encode_list(networks)
    return head + struct.pack("<I", len(blocks)) + b"".join(blocks)


def encode_rows(rows: Iterable[tuple[str, int]]) -> bytes:
    """Encode (host, index) pairs that tell the engine in which counter row to count each host."""
    return _encode_list(struct.pack("<H", row) + host.encode("ascii") for host, row in rows)


def encode_host_options(object_hosts: Iterable[str], *, trusts_forwarded_host: bool) -> bytes:
    """Encode the last section of the engine's site table.

    Args:
        object_hosts: Hosts on which `/cache/` belongs to the object API.
        trusts_forwarded_host: Whether trusted proxies may set the request's host.
    """
    hosts = _encode_list(host.encode("ascii") for host in object_hosts)
    return struct.pack("<I", trusts_forwarded_host) + hosts


def _encode_list(texts: Iterable[bytes]) -> bytes:
    parts = [struct.pack("<I", len(text)) + text for text in texts]
    return struct.pack("<I", len(parts)) + b"".join(parts)

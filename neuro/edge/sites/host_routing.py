"""Mapping of host names to sites: exact name first, then the longest wildcard, then the default.

This module has the lookup for Python and encodes the same table for the engine. Both are mirrored
in zig/src/rules/site_table.zig.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.abi.constants import SITE_ROW_COUNT
from neuro.abi.encoding import Encoded, encode
from neuro.abi.records import HostEntry, SiteEntry, SiteTable
from neuro.edge.sites.condition_encoding import encode_networks

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from neuro.config.sites.site_value_types import Network
    from neuro.edge.sites.site_rules import SiteRules


ENGINE_ROWS_MAX: Final = SITE_ROW_COUNT


def host_of(authority: bytes) -> bytes:
    """Return the host of a normalized authority without the port, keeping IPv6 brackets."""
    if authority.startswith(b"["):
        return authority.partition(b"]")[0] + b"]"
    return authority.partition(b":")[0]


class HostTable[T]:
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
    sites: Iterable[SiteRules] = (),
    *,
    groups: Iterable[tuple[SiteRules, Iterable[str]]] = (),
    text_every: int = 0,
    trusted: Iterable[Network] = (),
    trusts_forwarded_host: bool = False,
    object_hosts: Iterable[str] = (),
    rows: Mapping[str, int] | None = None,
    site_ids: Mapping[str, int] | None = None,
) -> Encoded[SiteTable]:
    """Encode the site table for the engine.

    Args:
        groups: More rules, each with the hosts of the sites that share them.
        text_every: Record the URL and headers of one in this many requests for the access log; 0
            for none.
        trusted: Networks of trusted proxies; see zig/src/proxy/client_identity.zig.
        trusts_forwarded_host: Whether trusted proxies may set the request's host.
        object_hosts: Hosts on which `/cache/` belongs to the object API.
        rows: The counter row of each host; 0 by default.
        site_ids: The ID of each host's site, as in `site_identity`; 0 by default.
    """
    rows, site_ids = rows or {}, site_ids or {}
    cookie_lists: dict[tuple[bytes, ...], int] = {}
    entries = [
        SiteEntry(
            rules.table.encoded_for_engine,
            cookie_lists.setdefault(rules.table.ignored_cookies, len(cookie_lists)),
            [HostEntry(host, rows.get(host, 0), site_ids.get(host, 0)) for host in hosts],
        )
        for rules, hosts in (*((site, site.hosts) for site in sites), *groups)
    ]
    table = SiteTable(
        text_every=text_every,
        trusted=encode_networks(trusted),
        trusts_forwarded_host=trusts_forwarded_host,
        object_hosts=list(object_hosts),
        cookie_lists=list(cookie_lists),
        sites=entries,
    )
    return encode(table)

"""Warnings about valid site edits that may publish something or lock the operator out."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from neuro.config.sites.site_value_types import DASHBOARD, HOST_PATTERN, ORIGIN
from neuro.edge.origins.resolver import list_addresses
from neuro.edge.sites.host_routing import HostTable
from neuro.edge.sites.site_identity import SiteIdentity
from neuro.util.listener import is_local_address

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config.site_edits import Table
    from neuro.config.sites.schema import SiteConfig

_WARNINGS_MAX: Final = 5
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


async def warn_about_admin_origins(site: Table, admin_port: int) -> list[str]:
    """Return a warning for each origin of a validated site that is this node's admin port."""
    tables = (site, *_as_list(site.get("route", [])))
    written = (each for table in tables for each in _as_list(table.get("origins", [])))
    urls = [urlsplit(ORIGIN.parse_toml(each).url) for each in written]
    urls = [
        url
        for url in urls
        if url.hostname and (url.port or _DEFAULT_PORTS[url.scheme]) == admin_port
    ]
    found = await asyncio.gather(
        *(list_addresses(url.hostname or "") for url in urls[:_WARNINGS_MAX])
    )
    return [
        f"the origin `{url.geturl()}` is this node's admin port, which rejects the requests of "
        "such a site; to publish the dashboard, use the origin `dashboard`"
        for url, addresses in zip(urls, found, strict=False)
        if any(map(is_local_address, addresses))
    ]


def warn_about_removal(sites: Sequence[SiteConfig], name: str) -> list[str]:
    """Return a warning for each host that would move from a protected site to a wildcard site."""
    removed = next((site for site in sites if site.title == name), None)
    if removed is None:
        return []
    if not (
        removed.serves_dashboard or removed.forward_auth or SiteIdentity.of(removed).may_reject
    ):
        return []
    others = HostTable((host, site) for site in sites if site is not removed for host in site.hosts)
    return [
        f"the site `{other.title}` would serve `{host}`, without the access rules of `{name}`"
        for host in removed.hosts
        if (other := others.find(host.encode())) is not None
    ][:_WARNINGS_MAX]


def warn_about_lost_dashboard(
    sites: Sequence[SiteConfig], name: str, new: Table | None
) -> list[str]:
    """Return a warning if hosts would stop serving the dashboard, because `new` replaces `name`."""
    old = next((site for site in sites if site.title == name), None)
    if old is None or not old.serves_dashboard:
        return []
    kept = []
    if new is not None and DASHBOARD in _as_list(new.get("origins", [])):
        kept = [HOST_PATTERN.parse(host) for host in _as_list(new["hosts"])]
    return [
        f"`{host}` would no longer serve the dashboard; to undo that, run `neurocache ctl config "
        "rollback` on a node's host"
        for host in old.hosts
        if host not in kept
    ][:_WARNINGS_MAX]


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]

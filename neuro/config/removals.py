"""Finds the sites and the DNS zone that a new cluster configuration would take offline."""

from __future__ import annotations

import tomllib
from typing import Any


def list_removals(old_text: str, new_text: str) -> list[str]:
    """Name the DNS zone and the sites that only the old TOML text has, such as "site a.example".

    A site counts as removed if none of its hosts is left, so renaming, splitting or merging sites
    removes nothing. The result is empty if a text is malformed, which validation reports.
    """
    try:
        old, new = tomllib.loads(old_text), tomllib.loads(new_text)
        kept = {host.lower() for hosts in _list_sites(new) for host in hosts}
        removals = [
            f"site {', '.join(hosts)}" if hosts else "the default site"
            for hosts in _list_sites(old)
            if (kept.isdisjoint(map(str.lower, hosts)) if hosts else [] not in _list_sites(new))
        ]
        old_zone, new_zone = (each.get("zone", {}).get("name") for each in (old, new))
        if old_zone and old_zone.lower().rstrip(".") != (new_zone or "").lower().rstrip("."):
            removals.insert(0, f"DNS zone {old_zone}")
    except ValueError, TypeError, AttributeError:
        return []
    return removals


def _list_sites(document: dict[str, Any]) -> list[list[str]]:
    """Return the hosts of each site. The default site has none."""
    sites = [site.get("hosts", []) for site in document.get("site", ())]
    sites = [[hosts] if isinstance(hosts, str) else hosts for hosts in sites]
    return [*sites, []] if document.get("origin", {}).get("url") else sites

"""Cache isolation and cleanup for a canary revision or a rollback.

Nodes share cached objects, so a response stored under a bad rule could spread and outlive its
revision. A canary's objects are therefore tagged so that no other node accepts them, and are purged
if the revision is aborted. The affected hosts are kept in a file, so that the purge also happens
after a crash.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from neuro.config.data_files import CANARY_PURGES
from neuro.config.option_declaration import CacheEffect, select_by_effect
from neuro.config.sites.schema import SiteConfig
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.engine.cache.purge_rule import SELECTORS_MAX, Selector, SelectorKind
from neuro.util import file_status
from neuro.util.stored_format import set_aside

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

    from neuro.engine.settings import EdgeSettings, SiteSettings
    from neuro.features.rollout.node_interfaces import Purger

    Pair = tuple[SiteSettings | None, SiteSettings | None]

ACTOR: Final = "revision rollback"
_get_origin_settings = attrgetter(
    *select_by_effect(SiteConfig, CacheEffect.ORIGIN_REQUEST, CacheEffect.ORIGIN_CONNECTION)
)
_get_cacheability_rules = attrgetter(*select_by_effect(SiteConfig, CacheEffect.CACHEABILITY))


def diff_sites_by_host(old: EdgeSettings, new: EdgeSettings) -> dict[str, Pair]:
    """Return (old site, new site) by host name, for each host whose site settings differ.

    The old site is None for an added host, and the new site is None for a removed one.
    """
    before = {host: site for site in old.sites for host in site.hosts}
    after = {host: site for site in new.sites for host in site.hosts}
    pairs = ((host, before.get(host), after.get(host)) for host in before | after)
    return {host: (one, other) for host, one, other in pairs if one is not other and one != other}


def changes_origin_requests(old: SiteSettings | None, new: SiteSettings | None) -> bool:
    """Whether a site's new settings change what is sent to the origin, or which origin is used.

    None means that the site does not exist: removing a site counts as a change, and adding one
    does not.
    """
    if old is None or new is None or old.rules is None or new.rules is None:
        return old is not None
    if old.origin_sets != new.origin_sets:  # They include what the site inherits from `[origin]`.
        return True
    return bool(_get_origin_settings(old.rules) != _get_origin_settings(new.rules))


def invalidates_cache(old: SiteSettings | None, new: SiteSettings | None) -> bool:
    """Whether objects cached under the old site settings may be wrong under the new ones."""
    if old is None or new is None or old.rules is None or new.rules is None:
        return True
    if old.down_site and new.down_site:
        configured = (
            replace(each, rules=each.down_site, down_site=None, canary_hash=b"")
            for each in (old, new)
        )
        return invalidates_cache(*configured)
    if changes_origin_requests(old, new):
        return True
    if _get_cacheability_rules(old.rules) != _get_cacheability_rules(new.rules):
        return True
    return digest_rules(old, old.rules) != digest_rules(new, new.rules)


def make_canary_marker(
    changed: dict[str, Pair], name: bytes
) -> Callable[[EdgeSettings], EdgeSettings]:
    """Return a function that isolates the cached objects of a canary configuration.

    The function sets `canary_hash` to `name` on every site with a host in `changed`, so that other
    nodes do not accept the objects that it caches. If a host was removed, wildcard sites are also
    marked, because they take over its requests.
    """
    has_lost = any(new is None for _, new in changed.values())

    def is_canary(site: SiteSettings) -> bool:
        return any(host in changed or (has_lost and host.startswith("*")) for host in site.hosts)

    def mark(settings: EdgeSettings) -> EdgeSettings:
        sites = (replace(s, canary_hash=name) if is_canary(s) else s for s in settings.sites)
        return replace(settings, sites=tuple(sites))

    return mark


def make_host_purge_selectors(hosts: Collection[str]) -> list[Selector]:
    """Return the purge selectors that remove all cached objects of `hosts`.

    Returns one selector for the whole cache if a host is a wildcard, or if there are more than
    `SELECTORS_MAX` hosts.
    """
    if len(hosts) > SELECTORS_MAX or any(host.startswith("*") for host in hosts):
        return [Selector(SelectorKind.ALL, b"")]
    return [Selector(SelectorKind.HOST, host.encode("ascii")) for host in sorted(hosts)]


def _decode_hosts(content: bytes) -> list[str]:
    return content.decode("ascii").split()


class PendingPurgeList:
    """Persistent list of hosts whose cached objects must be purged if a revision is aborted."""

    def __init__(self, data_dir: Path, purger: Purger) -> None:
        """Load the list, and stop serving the objects of any hosts left by a previous process."""
        self._file = CANARY_PURGES.locate(data_dir)
        self._purger = purger
        self._hosts: list[str] = []
        self._is_due = False
        if file_status.exists(self._file):
            try:
                self._hosts = CANARY_PURGES.read(self._file, _decode_hosts)
            except (OSError, ValueError) as error:
                set_aside(self._file, str(error), keeps_name=True)
                self._hosts = ["*"]  # Any host may have objects of an aborted revision.
            self.schedule_purge()

    async def add(self, hosts: Collection[str]) -> None:
        """Add hosts to the list on disk. Call this before caching under a canary configuration.

        Raises:
            OSError: The file cannot be written.
        """
        merged = sorted({*self._hosts, *hosts})
        await asyncio.to_thread(CANARY_PURGES.write, self._file, "\n".join(merged).encode("ascii"))
        self._hosts = merged

    def hide(self, hosts: Collection[str]) -> None:
        """Treat the already cached objects of `hosts` as misses, without deleting them.

        Requests then reach the origin under the new configuration, which tests it.
        """
        self._purger.hide_matching(make_host_purge_selectors(hosts))

    def schedule_purge(self) -> None:
        """Stop serving the objects of all listed hosts, and mark them for the next `purge`."""
        self._is_due = True
        self.hide(self._hosts)

    async def purge(self) -> None:
        """Purge the listed hosts on this node and clear the list, if `schedule_purge` was called.

        Raises:
            OSError: The purge cannot be written to disk. The objects stay hidden.
        """
        if self._is_due:
            if self._hosts:
                await self._purger.purge_locally(
                    make_host_purge_selectors(self._hosts), actor=ACTOR
                )
            self.clear()

    def clear(self) -> None:
        """Empty the list, delete its file, and serve the hidden objects again."""
        self._hosts, self._is_due = [], False
        self._purger.hide_matching(())
        self._file.unlink(missing_ok=True)

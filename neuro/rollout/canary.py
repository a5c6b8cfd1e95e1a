"""What a node's cache goes through when it tastes a revision, or takes one back.

Owns which sites a change concerns, and the note on the disk that names their hosts until it is
known that what they have stored is right. Nodes share what they store, so a wrong rule would reach
the others and outlive its revision: what is tasted has rules of its own name, which no other node
takes, and is purged when it is given up, after a crash too.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cache.purge_rule import SELECTORS_MAX, Kind, Selector
from neuro.rules.config_hash import digest_rules
from neuro.storage.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

    from neuro.engine.settings import EdgeSettings, SiteSettings
    from neuro.purge.purger import Purger

    Pair = tuple[SiteSettings | None, SiteSettings | None]

NOTE_NAME: Final = "in-doubt"
ACTOR: Final = "revision rollback"


def pair_changed(old: EdgeSettings, new: EdgeSettings) -> dict[str, Pair]:
    """Each host whose site is another one, with both."""
    before = {host: site for site in old.sites for host in site.hosts}
    after = {host: site for site in new.sites for host in site.hosts}
    pairs = ((host, before.get(host), after.get(host)) for host in before | after)
    return {host: (one, other) for host, one, other in pairs if one is not other and one != other}


def asks_otherwise(old: SiteSettings | None, new: SiteSettings | None) -> bool:
    """Whether a miss may get another answer, or none."""
    if old is None or new is None or old.rules is None or new.rules is None:
        return old is not None
    one, other = old.rules, new.rules
    return (old.origins, one.rewrite, one.request_headers) != (
        new.origins,
        other.rewrite,
        other.request_headers,
    )


def stores_otherwise(old: SiteSettings | None, new: SiteSettings | None) -> bool:
    """Whether what the old one has stored may be wrong under the new one."""
    if old is None or new is None or old.rules is None or new.rules is None:
        return True
    if asks_otherwise(old, new) or old.rules.bypass != new.rules.bypass:
        return True
    return digest_rules(old, old.rules) != digest_rules(new, new.rules)


def mark_tasted(changed: dict[str, Pair], name: bytes) -> Callable[[EdgeSettings], EdgeSettings]:
    """What gives the changed sites that name, and those which take over a host that has lost its
    own."""
    has_lost = any(new is None for _, new in changed.values())

    def is_tasted(site: SiteSettings) -> bool:
        return any(host in changed or (has_lost and host.startswith("*")) for host in site.hosts)

    def mark(settings: EdgeSettings) -> EdgeSettings:
        sites = (replace(s, tasted_as=name) if is_tasted(s) else s for s in settings.sites)
        return replace(settings, sites=tuple(sites))

    return mark


def select_hosts(hosts: Collection[str]) -> list[Selector]:
    """For a purge, which knows no patterns and no long lists: then everything."""
    if len(hosts) > SELECTORS_MAX or any(host.startswith("*") for host in hosts):
        return [Selector(Kind.ALL, b"")]
    return [Selector(Kind.HOST, host.encode("ascii")) for host in sorted(hosts)]


class Doubts:
    """The hosts of which this node may have stored something wrong."""

    def __init__(self, directory: Path, purger: Purger) -> None:
        """What an earlier process has left in doubt is not served from now on."""
        self._file = directory / NOTE_NAME
        self._purger = purger
        self._hosts: list[str] = []
        self._is_due = False
        if self._file.exists():
            self._hosts = self._file.read_text("ascii").split()
            self.condemn()

    async def note(self, hosts: Collection[str]) -> None:
        """Before anything is stored by rules in doubt.

        Raises:
            OSError: the disk refuses.
        """
        named = sorted({*self._hosts, *hosts})
        await asyncio.to_thread(replace_file, self._file, "\n".join(named).encode("ascii"))
        self._hosts = named

    def hide(self, hosts: Collection[str]) -> None:
        """Old pages would answer for the new rules, and prove nothing."""
        self._purger.veil(select_hosts(hosts))

    def condemn(self) -> None:
        """Nothing that they have stored is served any more; `purge` has to follow."""
        self._is_due = True
        self.hide(self._hosts)

    async def purge(self) -> None:
        """Of what is condemned, if anything is.

        Raises:
            OSError: the disk refuses; it stays hidden.
        """
        if self._is_due:
            if self._hosts:
                await self._purger.purge_here(select_hosts(self._hosts), actor=ACTOR)
            self.clear()

    def clear(self) -> None:
        """All that is stored is right."""
        self._hosts, self._is_due = [], False
        self._purger.veil(())
        self._file.unlink(missing_ok=True)

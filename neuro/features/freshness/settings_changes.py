"""Notices that a site's settings have changed in a way that affects its cached responses.

The copies from before such a change are outdated, whether or not the site has background checks.
Each node finds that out by itself, because it applies a configuration at its own time, and may have
its own origins. A file keeps the previous settings, so that a restart with new ones counts too.

Settings that apply to each request, such as a rate limit, are not compared. They already apply to
hits, and an operator who edits them during an attack needs the cache most.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.cluster.coordination.call_codec import MessageInvalid, make_reader
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.util.atomic_files import replace_file
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator, Sequence
    from pathlib import Path

    from neuro.config.sites.schema import SiteConfig
    from neuro.engine.settings import SiteSettings
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

FILE_NAME: Final = "site-settings"
FORMAT: Final = "neurocache-site-settings-1"
FILE_BYTES_MAX: Final = 128 << 20


class _Summary(NamedTuple):
    """The settings of one site on which its cached responses depend."""

    rules_digest: bytes
    sends_speculation_rules: bool
    origins: list[list[str]]
    """The URLs of the site's own origins, and of those of each route."""
    changed_at: float | None = None
    """The Unix time of their last change, if there has been one."""

    @classmethod
    def of(cls, site: SiteSettings, config: SiteConfig) -> _Summary:
        origins = [[origin.url for origin in each.origins] for each in config.origin_sets]
        return cls(digest_rules(site, config), config.sends_speculation_rules, origins)

    def differs_from(self, old: _Summary) -> bool:
        """Whether the copies that were fetched with the settings `old` are outdated.

        Servers that have shared a site's requests have the same content, so adding or removing some
        of them is no change.
        """
        pairs = zip(self.origins, old.origins, strict=False)
        return (
            self.rules_digest != old.rules_digest
            or self.sends_speculation_rules != old.sends_speculation_rules
            or any(new != previous and set(new).isdisjoint(previous) for new, previous in pairs)
        )


_FILE_TYPE: Final = tuple[str, dict[str, _Summary]]


class SettingsChanges(Service):
    """Compares each configuration with the previous one, which it saves in `directory` unless that
    is None. `set_cutoff` gets a site's name, and the monotonic time of its last change.

    If the node has restored a cache, but not the settings with which it was filled, they count as
    changed.
    """

    def __init__(
        self,
        directory: Path | None,
        clock: Clock,
        set_cutoff: Callable[[str, float], None],
        *,
        has_restored_cache: bool,
    ) -> None:
        self._path = None if directory is None else directory / FILE_NAME
        self._clock = clock
        self._set_cutoff = set_cutoff
        self._summaries = {} if self._path is None else _load(self._path)
        self._has_lost_settings = has_restored_cache and bool(directory) and not self._summaries
        self._compared: dict[str, SiteSettings] = {}
        self._sites: Sequence[SiteSettings] = ()
        self._installed_at = -inf
        self._has_new_sites = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._follow_sites):
            yield

    def set_sites(self, sites: Sequence[SiteSettings]) -> None:
        """Take the sites that have just become active. They are compared in the background, because
        there may be thousands.
        """
        self._sites = sites
        self._installed_at = self._clock.wall_ms() / 1_000
        self._has_new_sites.set()

    async def _follow_sites(self) -> None:
        while True:
            await self._has_new_sites.wait()
            self._has_new_sites.clear()
            previous = dict(self._summaries)
            await run_in_slices(self._compare_sites(self._sites, self._installed_at))
            if self._path is not None and self._summaries != previous:
                await finish_in_thread(partial(_save, self._path, dict(self._summaries)))

    def _compare_sites(self, sites: Sequence[SiteSettings], installed_at: float) -> Iterator[None]:
        for site in sites:
            # A site that is down has only a placeholder for its rules.
            if site.rules is not None and site.down_site is None:
                self._compare_site(site, site.rules, installed_at)
            yield
        for title in self._summaries.keys() - {site.title for site in sites}:
            del self._summaries[title]
            self._compared.pop(title, None)

    def _compare_site(self, site: SiteSettings, config: SiteConfig, installed_at: float) -> None:
        title = site.title
        if self._compared.get(title) == site and not config.files:
            return
        self._compared[title] = site
        new = _Summary.of(site, config)
        unknown = new._replace(changed_at=installed_at) if self._has_lost_settings else new
        old = self._summaries.get(title, unknown)
        changed_at = installed_at if new.differs_from(old) else old.changed_at
        self._summaries[title] = new._replace(changed_at=changed_at)
        if changed_at is not None:
            age_s = max(0.0, self._clock.wall_ms() / 1_000 - changed_at)
            self._set_cutoff(title, monotonic() - age_s)


def _load(path: Path) -> dict[str, _Summary]:
    try:
        with path.open("rb") as file:
            content = msgpack.unpackb(file.read(FILE_BYTES_MAX))
        name, summaries = make_reader(_FILE_TYPE)(content)
        if name != FORMAT:
            raise ValueError(f"expected the format `{FORMAT}`")
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, MessageInvalid) as error:
        _log.warning("saved site settings ignored", extra={"reason": str(error)})
        return {}
    return dict(summaries)


def _save(path: Path, summaries: dict[str, _Summary]) -> None:
    try:
        replace_file(path, msgpack.packb((FORMAT, summaries)))
    except OSError as error:
        _log.warning("site settings not saved", extra={"reason": str(error)})

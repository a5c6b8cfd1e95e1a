"""Each site's cutoff for all responses: a copy that this node has fetched earlier is outdated.

Unlike the cutoffs of the background checks, this one exists for every site. It advances in these
cases:

- The site's settings change in a way that affects its cached responses. Each node finds that out by
  itself, because it applies a configuration at its own time, and may have its own origins. Settings
  that apply to each request, such as a rate limit, are not compared. They already apply to hits,
  and an operator who edits them during an attack needs the cache most.
- The node may have lost an invalidation of the site (neuro.features.purge.lost_invalidations).
- The site has cached responses, but no record under its name. Either the file is missing or
  damaged, or the site has another first host, under which its earlier cutoffs are not known.

The last case makes every failure safe: a file that cannot be brought up to date is deleted, which
also works on a full disk.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.abi import calls
from neuro.cluster.coordination.call_codec import make_reader
from neuro.config.data_files import SITE_SETTINGS
from neuro.config.sites.schema import SiteConfig
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.util.stored_format import delete_file
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from pathlib import Path

    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.settings import EdgeSettings, SiteSettings
    from neuro.native import Engine
    from neuro.util.clock import Clock

type SelectSites = Callable[[SiteTable], Iterable[str]]
"""Returns the names of some sites of a table."""

_NO_RULES: Final = SiteConfig()


class Summary(NamedTuple):
    """The settings of one site on which its cached responses depend."""

    rules_digest: bytes
    sends_speculation_rules: bool
    origins: list[list[str]]
    """The URLs of the site's own origins, and of those of each route."""
    has_shield: bool = False
    """A shield's responses have no tags, so purges by tag reach neither its copies nor ours."""

    @classmethod
    def of(cls, site: SiteSettings) -> Summary:
        config = site.rules or _NO_RULES
        origins = [[origin.url for origin in each.origins] for each in config.origin_sets]
        return cls(
            digest_rules(site, config), config.sends_speculation_rules, origins, bool(config.shield)
        )

    def differs_from(self, old: Summary) -> bool:
        """Whether the copies that were fetched with the settings `old` are outdated.

        Servers that have shared a site's requests have the same content, so adding or removing some
        of them is no change.
        """
        pairs = zip(self.origins, old.origins, strict=False)
        return (
            self.rules_digest != old.rules_digest
            or self.sends_speculation_rules != old.sends_speculation_rules
            or self.has_shield != old.has_shield
            or any(new != previous and set(new).isdisjoint(previous) for new, previous in pairs)
        )


class _Record(NamedTuple):
    site_id: int | None
    """None in a file of version 1."""
    summary: Summary
    cutoff_at: float | None
    """A Unix time, or None if the site has no cutoff."""


class SiteCutoffs:
    """Keeps the cutoffs in the engine, and in a file of `data_dir` unless that is None."""

    def __init__(self, engine: Engine, clock: Clock, data_dir: Path | None) -> None:
        self._engine = engine
        self._clock = clock
        self._path = None if data_dir is None else SITE_SETTINGS.locate(data_dir)
        self._saved: dict[str, _Record] | None = None
        if self._path is not None:
            self._saved = SITE_SETTINGS.load(self._path, _decode, {1: _decode_version_1})
        self._records = dict(self._saved or {})
        self._summarized: dict[str, tuple[SiteSettings, Summary]] = {}
        self._table: SiteTable | None = None
        self._deferred: list[SelectSites] = []  # Cutoffs from before the first site table.
        self._saving = asyncio.Lock()
        self._used_ids: set[int] = set()  # Those of the sites that may have cached responses.

    def restore_ids(self, site_ids: Iterable[int]) -> None:
        """Take the site IDs of the previous process. Call this before the first `install`."""
        self._used_ids = set(site_ids)

    def summarize(self, settings: EdgeSettings) -> dict[str, Summary]:
        """Return the input of `install`. Thread-safe, because there may be thousands of sites."""
        summarized = {}
        for site in settings.sites:
            known = self._summarized.get(site.title)
            if known is None or known[0] != site or (site.rules and site.rules.files):
                known = site, Summary.of(site)
            summarized[site.title] = known
        self._summarized = summarized
        return {title: summary for title, (_, summary) in summarized.items()}

    def install(
        self, settings: EdgeSettings, table: SiteTable, summaries: Mapping[str, Summary]
    ) -> None:
        """Set the cutoffs of a site table before the engine gets it. Follow this with `save`."""
        if settings.lacks_revision:  # The sites are not known yet.
            return
        previous = self._records
        self._records = {}
        for site in settings.sites:
            old = previous.get(site.title)
            # A site that is down has only a placeholder for its rules.
            summary = old.summary if old and site.down_site else summaries[site.title]
            self._records[site.title] = self._follow(old, table.find_id(site.title), summary)
        site_ids = set(table.ids.values())
        for site_id in self._used_ids - site_ids:
            calls.set_site_cutoff(self._engine, site_id, None)
        self._used_ids = site_ids
        self._table = table
        for title, record in self._records.items():
            if record.cutoff_at is not None:
                self._publish(table.find_id(title), record.cutoff_at)
        while self._deferred:
            self._advance(table, self._deferred.pop())

    async def advance(self, select: SelectSites) -> None:
        """Make all copies of some sites outdated, and return once that outlasts a crash."""
        if self._table is None:
            self._deferred.append(select)
        elif not self._advance(self._table, select):
            return
        await self.save()

    async def save(self) -> None:
        """Bring the file up to date, or else delete it."""
        if (path := self._path) is None:
            return
        async with self._saving:
            records = dict(self._records)
            if self._deferred:  # The records lack these cutoffs.
                self._saved = None
                await finish_in_thread(partial(delete_file, path))
            elif records != self._saved:
                content = msgpack.packb((SITE_SETTINGS.tag, records))
                save = partial(SITE_SETTINGS.save_or_delete, path, content)
                self._saved = records if await finish_in_thread(save) else None

    def _follow(self, old: _Record | None, site_id: int, summary: Summary) -> _Record:
        """Return the record of a site after a start or a reload."""
        if site_id not in self._used_ids:
            return _Record(site_id, summary, None)
        if old is None or old.site_id not in (site_id, None) or summary.differs_from(old.summary):
            return _Record(site_id, summary, self._clock.wall_ms() / 1_000)
        return _Record(site_id, summary, old.cutoff_at)

    def _advance(self, table: SiteTable, select: SelectSites) -> bool:
        """Set the cutoffs of some sites to the present, and return whether there is such a site."""
        now = self._clock.wall_ms() / 1_000
        titles = self._records.keys() & select(table)
        for title in titles:
            self._records[title] = self._records[title]._replace(cutoff_at=now)
            self._publish(table.find_id(title), now)
        return bool(titles)

    def _publish(self, site_id: int, cutoff_at: float) -> None:
        age_ms = max(0, self._clock.wall_ms() - round(1_000 * cutoff_at))
        calls.set_site_cutoff(self._engine, site_id, age_ms)


def _decode(content: bytes) -> dict[str, _Record]:
    _, records = make_reader(tuple[str, dict[str, _Record]])(msgpack.unpackb(content))
    return dict(records)


def _decode_version_1(content: bytes) -> dict[str, _Record]:
    row = tuple[bytes, bool, list[list[str]], float | None]
    _, rows = make_reader(tuple[str, dict[str, row]])(msgpack.unpackb(content))
    return {title: _Record(None, Summary(*each[:3]), each[3]) for title, each in rows.items()}

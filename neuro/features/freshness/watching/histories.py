"""What each node knows about the past edits of its sites, including the times before which their
cached copies count as outdated.

The node that schedules a site's background checks sends this to all nodes of its region, and they
pass it on to its successor. It thus survives a failover without consensus. A file lets it survive a
restart too: the cache outlives the process, and its outdated copies would otherwise count as
current again.

The file states whether it is complete, which it is only after an orderly stop. Otherwise, the last
edits may be missing from it, so the cutoffs of the sites with checks advance to the next start.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

import msgpack

from neuro.cluster.coordination.call_codec import make_reader
from neuro.config.data_files import SITE_CHANGES
from neuro.features.freshness.messages import CHANGES_MAX, FoundChange, History
from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Container, Iterable
    from pathlib import Path

    from neuro.util.clock import Clock

SAVE_GAP_S: Final = 1.0
"""The least time between two writes of the file that records the sites' past edits."""


class _File(NamedTuple):
    tag: str
    saved_at: float
    """The Unix time of the write."""
    sites: dict[str, History]
    is_complete: bool
    publications: dict[str, int] = {}
    """The checksum of each site's last publication, which has the pages of its sitemap."""


@dataclass(frozen=True, slots=True)
class SiteHistory:
    """What this node knows about a site's past edits: the last ones, the site's base URL, and the
    times before which its cached copies are outdated. Those times are on this node's monotonic
    clock.
    """

    cutoffs: Cutoffs = Cutoffs()  # noqa: RUF009  (it is immutable)
    base: bytes = b""
    changes: tuple[FoundChange, ...] = ()

    @classmethod
    def from_message(cls, history: History, sent_s: float) -> SiteHistory:
        """Convert a received or saved record of a site's edits, which has ages, to times on this
        node's monotonic clock. `sent_s` is the time at which the ages were measured.

        It is safe to pass the time of the message's arrival, which only makes slightly more cached
        copies count as outdated.
        """
        cutoffs = Cutoffs(*(-inf if age_s is None else sent_s - age_s for age_s in history.ages_s))
        return cls(cutoffs, history.base, history.changes)

    def to_message(self, now_s: float) -> History:
        """Convert this record of a site's edits for another node or for the disk. Its monotonic
        times become ages, because they mean nothing on another clock.
        """
        pages, files, site_wide, changed = (
            None if time_s == -inf else max(0.0, now_s - time_s) for time_s in self.cutoffs
        )
        return History((pages, files, site_wide, changed), self.base, self.changes)


def merge_changes(*lists: Iterable[FoundChange]) -> tuple[FoundChange, ...]:
    """Merge several lists of a site's detected edits, and return the last `CHANGES_MAX`, oldest
    first. An edit that is in several lists appears once, with its highest count of changed pages.
    """
    changes = sorted(
        (change for each in lists for change in each),
        key=lambda change: (change.found_at, change.page_count),
    )
    return tuple({change.found_at: change for change in changes}.values())[-CHANGES_MAX:]


class Histories(Service):
    """Keeps the record of each site's past edits on this node, by site name, and saves it to a file
    in `directory`. If that is None, nothing is saved.
    """

    def __init__(self, directory: Path | None, clock: Clock, *, has_restored_cache: bool) -> None:
        self._path = None if directory is None else SITE_CHANGES.locate(directory)
        self._clock = clock
        self._is_unsaved = asyncio.Event()
        self._saving = asyncio.Lock()
        self.by_site: dict[str, SiteHistory] = {}
        self._publications: dict[str, int] = {}
        is_complete = self._path is None or self._load(self._path)
        self._lost_until_s = monotonic() if has_restored_cache and not is_complete else None

    async def _lifespan(self) -> AsyncIterator[None]:
        await self._save()  # From now on, the file is incomplete.
        async with run_tasks(self._save_changes):
            yield
        await self._save(is_complete=self._lost_until_s is None)

    def get(self, title: str) -> SiteHistory:
        """Return the record of a site's past edits, which is empty if none is known."""
        return self.by_site.get(title, SiteHistory())

    def merge(self, title: str, other: SiteHistory) -> None:
        """Merge another record of a site's past edits, such as one from another node, into this
        node's record.
        """
        own = self.get(title)
        changes = merge_changes(own.changes, other.changes)
        self._set(
            title, SiteHistory(own.cutoffs.merge(other.cutoffs), other.base or own.base, changes)
        )

    def record_publication(self, title: str, publication: bytes) -> None:
        """Remember which pages a site's sitemap lists, for its next watcher."""
        self._publications[title] = crc32(publication)

    def has_publication(self, title: str, publication: bytes) -> bool:
        """Whether a site's sitemap has listed the same pages before a restart or a failover."""
        return self._publications.get(title) == crc32(publication)

    def retain_sites(self, titles: Container[str], checked_titles: Iterable[str]) -> None:
        """Drop the records of past edits of all sites except those named in `titles`.

        If edits from before the start may be missing, the first call also advances the cutoffs of
        the sites with background checks, `checked_titles`.
        """
        if (lost_s := self._lost_until_s) is not None:
            self._lost_until_s = None
            for title in checked_titles:
                self.merge(title, SiteHistory(Cutoffs(pages_s=lost_s, files_s=lost_s)))
        for title in [title for title in self._publications if title not in titles]:
            del self._publications[title]
        for title in [title for title in self.by_site if title not in titles]:
            del self.by_site[title]
            self._is_unsaved.set()

    async def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase the recorded edits whose page has a cache key with one of these prefixes, both in
        memory and on disk.
        """
        for title, history in self.by_site.items():
            kept = tuple(each for each in history.changes if not each.key.startswith(prefixes))
            self._set(title, SiteHistory(history.cutoffs, history.base, kept))
        if self._is_unsaved.is_set():
            await self._save()

    def _set(self, title: str, history: SiteHistory) -> None:
        if history != self.get(title):
            self.by_site[title] = history
            self._is_unsaved.set()

    # ------------------------------------------------------------------ the file

    def _load(self, path: Path) -> bool:
        """Read the file, and return whether it is complete."""
        if (file := SITE_CHANGES.load(path, _decode, {1: _decode_version_1})) is None:
            return False
        saved_s = monotonic() - max(0.0, self._clock.wall_ms() / 1_000 - file.saved_at)
        for title, history in file.sites.items():
            self.by_site[title] = SiteHistory.from_message(history, saved_s)
        if file.is_complete:
            self._publications.update(file.publications)
        return file.is_complete

    async def _save_changes(self) -> None:
        while True:
            await self._is_unsaved.wait()
            await self._save()
            await asyncio.sleep(SAVE_GAP_S)

    async def _save(self, *, is_complete: bool = False) -> None:
        """Replace the file that records the sites' past edits. A failure is logged, and the write
        is tried again later.
        """
        self._is_unsaved.clear()
        if self._path is None:
            return
        now_s = monotonic()
        sites = {title: each.to_message(now_s) for title, each in self.by_site.items()}
        saved_at = self._clock.wall_ms() / 1_000
        file = _File(SITE_CHANGES.tag, saved_at, sites, is_complete, self._publications)
        # The old file may claim to be complete.
        save = partial(SITE_CHANGES.save_or_delete, self._path, msgpack.packb(file))
        async with self._saving:
            if not await finish_in_thread(save):
                self._is_unsaved.set()


def _decode(content: bytes) -> _File:
    file: _File = make_reader(_File)(msgpack.unpackb(content))
    return file


def _decode_version_1(content: bytes) -> _File:
    tag, saved_at, sites = make_reader(tuple[str, float, dict[str, History]])(
        msgpack.unpackb(content)
    )
    return _File(tag, saved_at, sites, is_complete=True)

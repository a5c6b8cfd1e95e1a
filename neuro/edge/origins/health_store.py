"""Keeps the health check and circuit breaker state of origins across reloads and restarts.

A change to a site's origins or their settings creates a new `OriginSet`. Each of its members
continues from the state that is stored here for the same site, URL and health check. Only origins
that have recently failed have an entry.

An outdated entry does not keep a recovered origin out. A breaker's wait continues while the node is
stopped, and after a restart one successful health check is enough.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config import data_files
from neuro.edge.origins.health_check import HealthSnapshot
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence
    from pathlib import Path

    from neuro.edge.origins.origin_set import OriginSet
    from neuro.engine.settings import OriginsSettings, SiteSettings

SAVE_INTERVAL_S: Final = 0.1
"""The least time between two writes, and so the changes that a crash can lose."""
POLL_INTERVAL_S: Final = 1.0
"""How often failing origins are read, because the engine does not report a breaker that closes."""
_NUMBER_MAX: Final = 2**32 - 1


class _Key(NamedTuple):
    url: str
    site: str
    check: str


class HealthStore(Service):
    """The state of a node's failing origins. Without `data_dir`, it is kept only in memory."""

    def __init__(self, data_dir: Path | None) -> None:
        self._file = None if data_dir is None else data_files.ORIGIN_HEALTH.locate(data_dir)
        self._states: dict[_Key, HealthSnapshot] = {}
        self._saved: dict[_Key, HealthSnapshot] = {}
        self._sites: Sequence[SiteSettings] = ()
        self._titles: dict[OriginSet, set[str]] = {}  # Sites with equal settings share a set.
        self._failing: set[OriginSet] = set()
        self._changed = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        """Load the saved state, which `configure` needs, and keep saving it."""
        if self._file is None:
            yield
            return
        self._saved = data_files.ORIGIN_HEALTH.load(self._file, _decode) or {}
        self._states = {key: each.after_restart() for key, each in self._saved.items()}
        async with run_tasks(self._run):
            yield
        await self._save()

    def configure(self, sites: Sequence[SiteSettings]) -> None:
        """Prepare for a new configuration, before its sets are attached.

        If a site was renamed or its health check has changed, the state moves to the new uses of
        the same URL. The state of a removed origin is dropped.
        """
        self._collect()
        previous, self._sites = self._sites, sites
        titles = {site.title for site in sites}
        for each in self._titles.values():
            each.intersection_update(titles)
        # A cluster member may have no sites until it receives the current revision.
        if not self._states or not sites:
            return
        keys = _find_keys(sites)
        moved = {key.url: self._states.pop(key) for key in sorted(self._states.keys() - keys)}
        for key in keys - _find_keys(previous):
            if key.url in moved:
                self._states.setdefault(key, moved[key.url])
        self._changed.set()

    def attach(self, title: str, origins: OriginSet) -> None:
        """Restore the state of a site's origins, and follow it until `detach`. Idempotent."""
        titles = self._titles.setdefault(origins, set())
        if title in titles:
            return
        titles.add(title)
        origins.on_failure = self._watch
        for index, key in enumerate(_list_keys(title, origins.settings)):
            if key in self._states:
                origins.restore(index, self._states[key])
                self._watch(origins)

    def detach(self, origins: OriginSet) -> None:
        """Forget a set that is no longer used."""
        self._titles.pop(origins, None)
        self._failing.discard(origins)

    def _watch(self, origins: OriginSet) -> None:
        self._failing.add(origins)
        self._changed.set()

    def _collect(self) -> None:
        found: dict[_Key, HealthSnapshot] = {}
        watched, self._failing = self._failing, set()
        for origins in watched:
            for title in self._titles.get(origins, ()):
                for index, key in enumerate(_list_keys(title, origins.settings)):
                    self._states.pop(key, None)
                    if (state := origins.snapshot(index)) != HealthSnapshot():
                        found[key] = max(state, found.get(key, state))
                        self._failing.add(origins)
        self._states |= found

    async def _run(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL_S if self._failing else None):
                    await self._changed.wait()
            self._changed.clear()
            await self._save()
            await asyncio.sleep(SAVE_INTERVAL_S)

    async def _save(self) -> None:
        self._collect()
        if self._file is not None and self._states != self._saved:
            self._saved = dict(self._states)
            content = json.dumps(list(self._saved.items())).encode()
            save = partial(data_files.ORIGIN_HEALTH.save, self._file, content, is_durable=False)
            await finish_in_thread(save)


def _list_keys(title: str, settings: OriginsSettings) -> list[_Key]:
    check = f"{health.host or ''}{health.path}" if (health := settings.health) else ""
    return [_Key(member.origin.url, title, check) for member in settings.members]


def _find_keys(sites: Sequence[SiteSettings]) -> set[_Key]:
    return {
        key for site in sites for each in site.origin_sets for key in _list_keys(site.title, each)
    }


def _decode(content: bytes) -> dict[_Key, HealthSnapshot]:
    """Parse the file. Origins without a valid entry start healthy."""
    return {
        _Key(*map(str, key)): HealthSnapshot(*state)
        for key, state in json.loads(content)
        if all(0 <= number <= _NUMBER_MAX for number in state)
        and all(isinstance(number, int) for number in state[:4])
    }

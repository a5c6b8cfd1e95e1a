"""Keeps the faults of a site, such as a missing file or certificate, from affecting other sites.

Every configuration passes through `SiteAvailability`: at the start, in a reload, in a preview and
as a revision. There are three rules:

- A site that cannot load what it needs is down. It keeps its hosts and its cache, and responds with
  503 until the fault is gone.
- A site that is running keeps what it has loaded. Its fault only raises an alert.
- A change is rejected only if it causes a fault, or edits a faulty site without repairing anything.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from neuro.config.file_snapshot import SITES_GROUP, config_files
from neuro.config.revision import make_config_error
from neuro.config.site_dependencies import SiteDependencies, SiteFault

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from neuro.config import LoadedConfig
    from neuro.edge.feature import Features
    from neuro.edge.service import EdgeService
    from neuro.telemetry.schemas.status import BrokenSite

REPORTED_MAX: Final = 100
"""Sites in the status and in the log. One missing file may affect thousands."""
_log = logging.getLogger("neuro.server")


@dataclass(frozen=True, slots=True)
class Assessment:
    """A configuration whose `down_sites` are set, and the faults of its sites."""

    loaded: LoadedConfig
    dependencies: SiteDependencies
    faults: tuple[SiteFault, ...]
    introduced: tuple[SiteFault, ...]
    """The faults that the change causes, and those of the sites that it edits."""

    def reject_introduced_errors(self) -> None:
        """Raise `ConfigError` if the change must not be accepted."""
        if errors := self.loaded.describe_errors(self.introduced):
            raise make_config_error(*errors)


class SiteAvailability:
    """The faults of a node's sites.

    Args:
        get_edge: Returns None early in the start.

    Attributes:
        faults: Those of the active configuration, as of the last check.
    """

    def __init__(self, features: Features, get_edge: Callable[[], EdgeService | None]) -> None:
        self._features, self._get_edge = features, get_edge
        self._active: Assessment | None = None
        self.faults: tuple[SiteFault, ...] = ()
        self.broken_sites: list[BrokenSite] = []

    async def assess(self, old: LoadedConfig, new: LoadedConfig) -> Assessment:
        """Check the sites of `new`, which would replace the active configuration `old`."""
        dependencies, faults = await self._find_faults(new)
        before = faults
        if new is not old and faults:
            before = (await self._find_faults(old))[1]
        elif new is not old and self._active is not None:
            # A dry run compiles the old sites too, and needs the kept content of unusable files.
            await asyncio.to_thread(self._active.dependencies.find_faults)
        known, edge = _group_reasons(before), self._get_edge()
        is_running = edge and edge.is_serving.is_set() and not old.config.lacks_revision

        def is_loaded(fault: SiteFault) -> bool:
            was_served = is_running and fault.site not in old.config.down_sites
            return bool(was_served) and fault.reason in known[fault.site]

        down = {each.site for each in faults if each.site and each.is_fatal and not is_loaded(each)}
        introduced = tuple(_select_introduced(old, new, known, faults)) if faults else ()
        return Assessment(new.with_down_sites(down), dependencies, faults, introduced)

    def commit(self, assessment: Assessment) -> None:
        """Record and log the faults of the active configuration."""
        down, reasons = assessment.loaded.config.down_sites, _group_reasons(assessment.faults)
        titles = sorted(filter(None, reasons), key=lambda site: site not in down)
        rows: list[BrokenSite] = [
            {"site": site, "is_down": site in down, "reason": "; ".join(sorted(reasons[site]))}
            for site in titles[:REPORTED_MAX]
        ]
        for row in (each for each in rows if each not in self.broken_sites):
            if row["is_down"]:
                _log.error("site down", extra={"site": row["site"], "reason": row["reason"]})
            else:
                _log.warning("site at risk", extra={"site": row["site"], "reason": row["reason"]})
        for row in (each for each in self.broken_sites if each["site"] not in reasons):
            _log.info("site fault cleared", extra={"site": row["site"]})
        self._active, self.faults, self.broken_sites = assessment, assessment.faults, rows

    def keep_files(self) -> None:
        """Keep the content that the running sites were just compiled from."""
        if (active := self._active) is not None:
            down = active.loaded.config.down_sites
            files = (file for site, _, file, _ in active.dependencies.files if site not in down)
            config_files.keep(SITES_GROUP, files)

    async def _find_faults(
        self, loaded: LoadedConfig
    ) -> tuple[SiteDependencies, tuple[SiteFault, ...]]:
        if self._active is not None and self._active.loaded.config is loaded.config:
            dependencies = self._active.dependencies
        else:
            dependencies = await asyncio.to_thread(loaded.list_dependencies)
        faults = await asyncio.to_thread(dependencies.find_faults)
        for feature in self._features:
            faults += await feature.find_site_faults(loaded.config)
        if (edge := self._get_edge()) is not None:
            explained = {each.site for each in faults if not each.key}
            wanted = [each for each in dependencies.geo_conditions if each[0] not in explained]
            errors = await edge.geo.find_errors({key for _, key in wanted})
            faults += [SiteFault(site, "", errors[key]) for site, key in wanted if key in errors]
        return dependencies, tuple(faults)


def _group_reasons(faults: Iterable[SiteFault]) -> defaultdict[str, set[str]]:
    reasons = defaultdict[str, set[str]](set)
    for fault in faults:
        reasons[fault.site].add(fault.reason)
    return reasons


def _select_introduced(
    old: LoadedConfig,
    new: LoadedConfig,
    known: defaultdict[str, set[str]],
    faults: tuple[SiteFault, ...],
) -> Iterator[SiteFault]:
    reasons = _group_reasons(faults)
    # Client rules are ignored, because blocking a client adds one to every site.
    before, after = (
        {site.title: replace(site, client=()) for site in each if site.title in reasons}
        for each in (old.config.sites, new.config.sites)
    )
    for fault in faults:
        site = fault.site
        is_edited = before.get(site) != after.get(site)
        if fault.reason not in known[site] or (is_edited and reasons[site] == known[site]):
            yield fault

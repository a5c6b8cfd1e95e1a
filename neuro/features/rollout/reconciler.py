"""Reconciler that keeps one node on the cluster's active configuration revision.

It also validates new revisions, runs the canary phase if this node is chosen, saves the active
revision to disk and publishes the node's report. It is level-triggered: each iteration compares the
node with the cluster's state, so a missed step is harmless. Without a quorum, the node keeps its
current revision.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata import owners
from neuro.config import revision as revisions
from neuro.config.file_import import FileState
from neuro.errors import ConfigError, NeuroCacheError
from neuro.features.rollout import canary_cache_isolation, state_machine
from neuro.features.rollout.canary_response_counts import (
    READING_INTERVAL_S,
    READINGS_KEPT,
    SiteSampler,
    find_changed_site_names,
)
from neuro.features.rollout.dry_run import RecentRequests, replay
from neuro.features.rollout.file_importer import FileImporter
from neuro.features.rollout.origin_connectivity_check import check_new_origins
from neuro.features.rollout.report_exchange import ReportExchange
from neuro.features.rollout.revision_recovery import RevisionRecovery
from neuro.features.rollout.revision_store import RevisionStore, write_files
from neuro.features.rollout.state_machine import Counts, Report
from neuro.util.backoff import Backoff
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.config import LoadedConfig
    from neuro.config.revision import Revision, SharedText
    from neuro.edge.feature import Feature
    from neuro.edge.service import EdgeService
    from neuro.engine.settings import EdgeSettings
    from neuro.features.rollout.dry_run import HandlingChange
    from neuro.features.rollout.node_interfaces import (
        ConfigReloader,
        EdgeSettingsFactory,
        Purger,
    )
    from neuro.features.rollout.state_machine import Entry, State
    from neuro.features.rollout.status import RevisionStatus

INTERVAL_S: Final = 1.0
"""Interval of the loop during a rollout or after a failure."""
BACKOFF_S_MAX: Final = 4.0
RETRY_INTERVAL_S: Final = 10.0
"""Delay before retrying an active revision that this node failed to apply."""
SILENCE_S: Final = scale_deadline(15.0)
"""How long a canary node may be cut off from the cluster before it rolls back by itself."""
ERROR_LENGTH_MAX: Final = 1_000
OVERRIDES_MAX: Final = 10
"""Limit of the messages in one report."""
_log = logging.getLogger("neuro.server")


@dataclass(frozen=True, slots=True)
class ReconcilerDependencies:
    """The components of a node that the reconciler depends on."""

    plane: ClusterControlPlane
    reloader: ConfigReloader
    settings_factory: EdgeSettingsFactory
    edge: EdgeService
    purger: Purger
    features: Iterable[Feature]
    has_peers: Callable[[], bool]


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The effects that a valid revision would have on this node."""

    changes: list[HandlingChange]
    """How recent requests would be handled differently."""
    site_titles: frozenset[str] | None
    """The affected sites; None means all."""
    overrides: tuple[str, ...]
    """Messages about the parts of the revision that have no effect on this node."""


@dataclass(slots=True)
class _CanaryRun:
    number: int
    name: bytes
    stable: SharedText


class Reconciler:
    """Control loop that validates, canaries and applies configuration revisions on one node."""

    def __init__(self, parts: ReconcilerDependencies) -> None:
        self._parts = parts
        self._reloader = parts.reloader
        node = parts.reloader.loaded.config.node
        self._node, self._data_dir = node.id, node.data_dir
        with contextlib.suppress(OSError):  # A node can start on a full disk.
            (node.data_dir / revisions.DIRECTORY_NAME).mkdir(mode=0o700, exist_ok=True)
        self.revision_store = RevisionStore(parts.plane.system)
        self.reports = ReportExchange(parts.plane, node.id)
        self._backoff = Backoff(INTERVAL_S, BACKOFF_S_MAX)
        self._retry_at_s = 0.0
        self._changed = asyncio.Event()
        self.importer = FileImporter(
            parts.reloader, self.revision_store, parts.has_peers, self._changed.set
        )
        self._recovery = RevisionRecovery(
            self.revision_store, parts.reloader, parts.plane.rewind_alert
        )
        self._pending_purges = canary_cache_isolation.PendingPurgeList(node.data_dir, parts.purger)
        self._recent = RecentRequests(parts.edge.store.find_key)
        self._now_s = asyncio.get_running_loop().time
        self._counts: deque[Counts] = deque([Counts()], maxlen=READINGS_KEPT)
        self._baseline_due_s = 0.0
        self._sampler = SiteSampler(parts.edge.read_site_counts)
        self._counted_s = self._now_s()
        self._report = Report()
        self._canary_run: _CanaryRun | None = None
        self._watched: tuple[int, float] | None = None  # Any node's canary phase.
        self._step: tuple[int, float] = (0, 0.0)  # State version, and when it was first seen.
        self._failed: tuple[int, float] = (0, 0.0)
        self._dropped: tuple[int, float, list[str]] | None = None
        self.is_current = asyncio.Event()
        """Set once the node has applied the cluster's active revision, or has failed to."""

    @property
    def apply_error(self) -> str:
        """Why this node could not apply the cluster's active configuration; empty if it did."""
        return self._report.apply_error

    def has_processed(self, number: int) -> bool:
        """Whether this node has finished applying revision `number`, or has failed to."""
        is_applied = self._report.revision == number and self._canary_run is None
        return not number or is_applied or bool(self.apply_error)

    def describe(self) -> RevisionStatus:
        """Return this node's revision, canary flag and error, for the status document."""
        revision = self._shared.number if self._shared else 0
        return {
            "revision": revision,
            "is_canary": self._canary_run is not None,
            "error": self.apply_error or None,
            "file_error": self.importer.error or None,
        }

    @property
    def _shared(self) -> SharedText | None:
        return self._reloader.loaded.shared

    async def check(
        self, revision: Revision, name: str, *, probes_origins: bool, is_proposal: bool = True
    ) -> CheckResult:
        """Validate a configuration revision on this node without activating it; return its effects.

        Args:
            name: Name of the revision in error messages.
            probes_origins: Whether new origins must accept a connection.
            is_proposal: Whether to reject the site faults that the revision introduces.

        Raises:
            ConfigError: The revision cannot be used on this node.
        """
        parts = self._parts
        try:
            shared = await asyncio.to_thread(write_files, revision, self._data_dir, name)
            # Without its revision, a node cannot tell which sites the new one changes.
            is_proposal &= not self._reloader.loaded.config.lacks_revision
            loaded = await self._reloader.preview_cluster_config(shared, is_proposal=is_proposal)
            for feature in parts.features:
                await feature.prepare(loaded.config)
            old = await self._build_settings()
            new = await asyncio.to_thread(parts.settings_factory.make, loaded.config)
            await parts.edge.check(new)
            if probes_origins:
                await check_new_origins(old, new, parts.edge.probe_origin)
            parts.edge.access.drain()
            locators = self._reloader.loaded.make_rule_locator(), loaded.make_rule_locator()
            changes = await asyncio.to_thread(replay, self._recent.gather(), old, new, locators)
            titles = await asyncio.to_thread(find_changed_site_names, old, new)
            overrides = await asyncio.to_thread(_describe_overrides, revision, loaded)
            return CheckResult(changes, titles, overrides)
        except OSError as error:
            raise revisions.make_config_error(str(error)) from error

    async def run(self) -> None:
        """Reconcile on every change of the cluster's state or the file, until cancelled."""
        edge, table, changed_event = self._parts.edge, self._parts.plane.system, self._changed
        edge.fetches.watch_responses(self._recent.record)
        subscription = edge.access.subscribe(pick=self._recent.pick)
        watches = contextlib.ExitStack()
        watches.callback(table.watch(owners.REVISIONS, lambda _: changed_event.set()))
        watches.callback(self._parts.plane.watch_epoch(lambda _: changed_event.set()))
        try:
            saved = await asyncio.to_thread(revisions.read_saved_revision, self._data_dir)
            self._recovery.set_saved(saved)
            await table.wait_current()
            while True:
                changed_event.clear()
                if await self._reconcile():
                    due_s = self._baseline_due_s if self._parts.has_peers() else None
                else:
                    due_s = max(self._counted_s + INTERVAL_S, self._retry_at_s)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(due_s):
                        await changed_event.wait()
        finally:
            watches.close()
            edge.access.unsubscribe(subscription)

    async def _reconcile(self) -> bool:
        """Take one step, and return whether nothing is left to do until the next change."""
        version, state = self.revision_store.read()
        if version != self._step[0]:
            self._step = version, self._now_s()
        is_first = self._report.candidate != state.next and not self.is_current.is_set()
        if is_first and state.canary_node == self._node:
            self._report = Report(
                candidate=state.next, candidate_error="restarted during the canary phase"
            )
        await self._end_canary(state)
        if self._recovery.is_needed(state):
            await self._recover(version, state)
            return False
        local = self._reloader.loaded.local
        if not await self.importer.evaluate(state) and local is self._reloader.loaded.local:
            await self._apply_stable(state)
        if self._shared is None:
            await self._reloader.set_revision_missing(is_missing=self._lacks_revision(state))
        if state.stable or not (state.next or self._shared):
            self.is_current.set()
        await self._pending_purges.purge()
        await self._check_next(state)
        await self._begin_canary(state)
        self._count(state)
        self._publish_report()
        try:
            await self._advance(version, state)
            await self.importer.submit(version, state)
            await self._purge_everywhere()
        except NeuroCacheError as error:
            _log.debug("revision sync deferred", extra={"reason": error.message})
            self._retry_at_s = self._now_s() + self._backoff.record_failure()
            return False
        self._backoff.reset()
        is_busy = state.next or self.apply_error or self._dropped or self._canary_run
        return not is_busy and self.importer.is_settled.is_set()

    async def _recover(self, version: int, state: State) -> None:
        """Take one step toward a log that has this node's saved revision."""
        self._count(state)
        self._publish_report()
        try:
            await self._recovery.step(version, state, self._now_s() - self._step[1])
        except NeuroCacheError as error:
            _log.debug("revision sync deferred", extra={"reason": error.message})
            await self._backoff.wait()
        else:
            self._backoff.reset()

    def _publish_report(self) -> None:
        silent_s = self._now_s() - self._parts.plane.purges.synced_at_s
        if self._canary_run is not None and silent_s > SILENCE_S:
            error = "lost contact with the cluster during the canary phase"
            self._report = replace(self._report, candidate_error=error)
        self._report = replace(self._report, revision=self._shared.number if self._shared else 0)
        self.reports.publish(self._report)

    # ------------------------------------------------------------- active revision

    def _lacks_revision(self, state: State) -> bool:
        """Whether a node that runs no revision must not serve its own sites instead."""
        loaded = self._reloader.loaded
        was_missing = loaded.config.lacks_revision
        if not state.stable:
            return was_missing and (bool(state.next) or self.importer.has_unusable_revision)
        has_failed = was_missing or bool(self.apply_error)
        return has_failed and not self.importer.compare(loaded).runs_file

    async def _apply_stable(self, state: State) -> None:
        entry, shared = state.find(state.stable), self._shared
        if entry is None or self._canary_run is not None:
            return
        if self._recovery.is_ahead(state):
            self._report = replace(self._report, apply_error=self._recovery.error)
            return
        is_applied = shared and (shared.number, shared.digest) == (entry.number, entry.digest)
        if is_applied and self._reloader.loaded.file_state is not FileState.AHEAD:
            self._report = replace(self._report, apply_error="")
            return
        if self._failed[0] == entry.number and self._now_s() < self._failed[1] + RETRY_INTERVAL_S:
            return
        since = shared.number if shared else entry.number
        drops = any(e.purges_cache and e.was_active and e.number > since for e in state.entries)
        try:
            new, packed = await self._fetch(entry)
            hosts = await self._record_invalidated_hosts(new) if drops else []
            if not await self._reloader.confirm_file(new):
                await self._reloader.apply_cluster_config(new)
        except (ConfigError, OSError) as error:
            self._failed, problem = (entry.number, self._now_s()), _describe(error)
            if problem != self.apply_error:
                extra = {"revision": entry.number, "reason": problem}
                _log.error("applying revision failed", extra=extra)
            self._report = replace(self._report, apply_error=problem)
            return
        if hosts:
            self._pending_purges.schedule_purge()
            if entry.node == self._node:
                self._dropped = entry.number, self._now_s(), hosts
        await self._save(entry, new, packed)

    async def _record_invalidated_hosts(self, new: SharedText) -> list[str]:
        """Add the hosts whose objects a rollback invalidates to the pending purge list; return
        them.
        """
        changed = await self._pair(new)
        hosts = await asyncio.to_thread(
            lambda: [
                host
                for host, pair in changed.items()
                if canary_cache_isolation.invalidates_cache(*pair)
            ]
        )
        if hosts:
            await self._pending_purges.add(hosts)
        return hosts

    async def _purge_everywhere(self) -> None:
        """Purge cluster-wide once all nodes have rolled back.

        Nodes that rolled back early may have fetched bad objects from peers that had not yet.
        """
        if self._dropped is None:
            return
        number, since_s, hosts = self._dropped
        is_due = all(report.revision >= number for report in (await self._collect()).values())
        if is_due or self._now_s() > since_s + state_machine.CHECK_S:
            selectors = canary_cache_isolation.make_host_purge_selectors(hosts)
            await self._parts.purger.purge(
                selectors, is_soft=False, actor=canary_cache_isolation.ACTOR
            )
            self._dropped = None

    async def _save(self, entry: Entry, shared: SharedText, packed: bytes) -> None:
        """Save the applied revision to disk for the next start."""
        self._report = replace(self._report, apply_error="")
        _log.info("revision applied", extra={"revision": shared.number})
        changed_ms = entry.changed_ms if self._parts.has_peers() else 0
        saved = revisions.SavedRevision(entry.number, changed_ms, packed)
        self._recovery.set_saved(saved)
        try:
            await asyncio.to_thread(saved.save, self._data_dir)
        except OSError as error:
            _log.error(
                "saving revision to disk failed",
                extra={
                    "reason": str(error),
                    "effect": "a restart without the cluster will use an older revision",
                },
            )
            return
        revisions.remove_other_files(self._data_dir, shared)

    # ------------------------------------------------------------- revision being rolled out

    async def _check_next(self, state: State) -> None:
        entry = state.find(state.next)
        if entry is None or self._report.candidate == entry.number:
            return
        if (packed := self.revision_store.read_packed(entry)) is None:
            return
        result, problem = CheckResult([], None, ()), ""
        try:
            revision = await self.revision_store.decode(entry, packed)
            # Rollbacks and the first revision have no canary phase, and no origin may block them.
            name, has_canary = f"revision {entry.number}", entry.canary_s > 0
            loaded = self._reloader.loaded
            is_own = entry.is_import and entry.settings_digest == loaded.own.digest
            if not (is_own and loaded.file_state.runs_file):
                # The import of a cluster's first file is like a start.
                is_proposal = bool(state.stable) or not entry.is_import
                result = await self.check(
                    revision, name, probes_origins=has_canary, is_proposal=is_proposal
                )
            self._sampler.select(result.site_titles)
        except ConfigError as error:
            problem = _describe(error)
        self._report = Report(
            apply_error=self.apply_error,
            candidate=entry.number,
            candidate_error=problem,
            replay=tuple(result.changes),
            overrides=result.overrides,
            before=self._read_counts().since(self._counts[0]),
        )

    async def _begin_canary(self, state: State) -> None:
        entry, stable = state.find(state.next), self._shared
        if (
            entry is None
            or state.canary_node != self._node
            or self._canary_run
            or self._report.candidate_error
        ):
            return
        name, settings_factory = b"canary-%d" % entry.number, self._parts.settings_factory
        try:
            if stable is None or self.apply_error:
                raise revisions.make_config_error(
                    "cannot be the canary node because it does not run the previous revision"
                )
            new, _ = await self._fetch(entry)
            changed = await self._pair(new)
            await self._pending_purges.add(changed)
            settings_factory.set_marker(canary_cache_isolation.make_canary_marker(changed, name))
            await self._reloader.apply_cluster_config(new)
        except (ConfigError, OSError) as error:
            settings_factory.set_marker(None)
            self._pending_purges.schedule_purge()
            self._report = replace(self._report, candidate_error=_describe(error))
            return
        self._pending_purges.hide(
            [
                host
                for host, pair in changed.items()
                if canary_cache_isolation.changes_origin_requests(*pair)
            ]
        )
        self._canary_run = _CanaryRun(entry.number, name, stable)
        _log.info("canary started", extra={"revision": entry.number})

    async def _end_canary(self, state: State) -> None:
        canary_run = self._canary_run
        if canary_run is None or (
            state.next == canary_run.number and not self._report.candidate_error
        ):
            return
        entry, candidate = state.find(canary_run.number), self._shared
        packed = (
            self.revision_store.read_packed(entry)
            if entry and state.stable == canary_run.number
            else None
        )
        self._parts.settings_factory.set_marker(None)
        if entry is not None and packed is not None and candidate is not None:
            await self._reloader.apply_cluster_config(candidate)
            self._canary_run = None
            self._pending_purges.clear()
            await self._save(entry, candidate, packed)
            return
        await self._reloader.apply_cluster_config(canary_run.stable)
        self._canary_run = None
        self._sampler.reset_baseline()
        self._parts.purger.block_rules(canary_run.name)
        self._pending_purges.schedule_purge()
        reason = self._report.candidate_error or (entry.decision if entry else "")
        _log.warning(
            "revision rolled back", extra={"revision": canary_run.number, "reason": reason}
        )

    def _count(self, state: State) -> None:
        """Update the response counts once a second at most."""
        now_s = self._now_s()
        if now_s >= self._baseline_due_s and self._parts.has_peers():  # One node has no canary.
            self._baseline_due_s = now_s + READING_INTERVAL_S
            self._sampler.tick(now_s)
            self._counts.append(self._read_counts())
        is_watching = state.step == state_machine.CANARY and self._report.candidate == state.next
        if is_watching and (self._watched is None or self._watched[0] != state.next):
            self._watched = state.next, now_s
            self._sampler.start()
        if now_s < self._counted_s + INTERVAL_S:
            return
        self._counted_s = now_s
        if is_watching and self._watched is not None:
            canary_elapsed_s = int(now_s - self._watched[1])
            samples = self._sampler.sample(self._reloader.loaded.config.down_sites)
            self._report = replace(self._report, canary_elapsed_s=canary_elapsed_s, samples=samples)

    async def _advance(self, version: int, state: State) -> None:
        entry, age_s = state.find(state.next), self._now_s() - self._step[1]
        if entry is None or not self._is_coordinator(entry, age_s):
            return
        after = state_machine.advance(state, await self._collect(state.next), age_s)
        if after != state:
            await self.revision_store.swap(version, after)

    def _is_coordinator(self, entry: Entry, age_s: float) -> bool:
        """Whether this node advances the rollout. It is harmless if several nodes do."""
        plane = self._parts.plane
        if age_s > entry.canary_s + 2 * state_machine.CHECK_S:
            return True
        if plane.own is None:  # A node without a lease does not yet know which others are live.
            return {*plane.cache_nodes} <= {self._node}
        return self._node == (
            entry.node if entry.node in plane.list_leases() else plane.oldest_node
        )

    async def _collect(self, candidate: int = 0) -> dict[int, Report]:
        """Return a report for every live node, which is empty if the node is unreachable."""
        reports = await self.reports.collect(candidate)
        return dict.fromkeys(self._parts.plane.list_leases(), Report()) | reports

    # ------------------------------------------------------------- helpers

    def _read_counts(self) -> Counts:
        return Counts.from_stats(self._parts.edge.stats())

    async def _build_settings(self) -> EdgeSettings:
        return await asyncio.to_thread(
            self._parts.settings_factory.make, self._reloader.loaded.config
        )

    async def _pair(self, shared: SharedText) -> dict[str, canary_cache_isolation.Pair]:
        old, config = (
            await self._build_settings(),
            (await self._reloader.preview_cluster_config(shared)).config,
        )
        make = self._parts.settings_factory.make
        return await asyncio.to_thread(
            lambda: canary_cache_isolation.diff_sites_by_host(old, make(config))
        )

    async def _fetch(self, entry: Entry) -> tuple[SharedText, bytes]:
        if (packed := self.revision_store.read_packed(entry)) is None:
            raise revisions.make_config_error(
                f"revision {entry.number} is incomplete: push it again"
            )
        name = f"revision {entry.number}"
        revision = await self.revision_store.decode(entry, packed)
        shared = await asyncio.to_thread(write_files, revision, self._data_dir, name)
        return replace(shared, number=entry.number, digest=entry.digest), packed


def _describe_overrides(revision: Revision, loaded: LoadedConfig) -> tuple[str, ...]:
    node, own = loaded.config.node.id, loaded.own
    found = [
        f"`{path}` has no effect on node {node}, where `{loaded.local.sources[path]}` sets it"
        for path in loaded.overridden
    ]
    for name in own.find_permitted_files(revision.text):
        copy = {name + rest: data for rest, data in revision.files_under(name).items()}
        with contextlib.suppress(ConfigError):  # An unreadable file is a fault of its site.
            limit = revisions.FILES_BYTES_MAX
            if copy and copy != revisions.read_referenced(name, own.directory, limit):
                found.append(
                    f"node {node} uses its own `{name}`, which differs from the revision's"
                )
    return tuple(found[:OVERRIDES_MAX])


def _describe(error: ConfigError | OSError) -> str:
    messages = error.faults if isinstance(error, ConfigError) else ()
    return ("; ".join(messages) or str(error))[:ERROR_LENGTH_MAX]

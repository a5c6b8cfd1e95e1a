"""Configuration reload of a running node.

Compares the new configuration with the active one, applies the options that can change without a
restart, and logs an audit event. A reload is atomic: everything is prepared before it is used, and
a failure keeps the old configuration. Changed shared sections then become a revision, unless they
conflict with one; see `neuro.features.rollout.file_importer`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from neuro.config.file_import import FileState, describe_file_error, read_import_record
from neuro.config.file_snapshot import config_files
from neuro.config.option_declaration import FormattedValue
from neuro.config.shared_sections import digest_settings
from neuro.config.toml_table import hide_error_details
from neuro.errors import ConfigError
from neuro.server.config_file_digests import digest_named_files, find_replaced_files
from neuro.server.site_availability import REPORTED_MAX, Assessment, SiteAvailability

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.config import Config, LoadedConfig
    from neuro.config.revision import SharedText
    from neuro.edge.feature import Features
    from neuro.telemetry.schemas.stats import Reload, Setting

_log = logging.getLogger("neuro.server")

_LIVE_PREFIXES: Final = (
    *("site.", "https.", "origin.", "cache.", "policy.", "edge.trusted_proxies", "log.access"),
    *("admin.purge_from", "zone.", "edge.trust_forwarded_host", "node.directories"),
)
_FIXED_OPTION: Final = "cache.object_bytes_max"  # Fixed when the slab is opened.
SITE_CHECK_S: Final = 10.0
DOWN_SITE_CHECK_S: Final = 1.0
"""Interval of the check while a site is down, unless that exceeds `_CHECK_SHARE_MAX`."""
_CHECK_SHARE_MAX: Final = 0.1
_UNSET: Final = FormattedValue("", is_public=True)

Change = tuple[str, FormattedValue, FormattedValue]


@dataclass(frozen=True, slots=True)
class ReloadReport:
    """Result of a configuration reload or its dry run.

    Each of `changes` is (option path, old value, new value), where an empty text means unset.
    """

    is_applied: bool
    changes: tuple[Change, ...] = ()
    needs_restart: tuple[str, ...] = ()
    errors: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    def to_document(self) -> Reload:
        """Return the report for an operator. It includes values that are not public."""
        return {
            "applied": self.is_applied,
            "changes": [
                {"path": path, "old": old.text, "new": new.text} for path, old, new in self.changes
            ],
            "needs_restart": list(self.needs_restart),
            "errors": list(self.errors),
            "warnings": list(self.warnings),
        }


class FileImporter(Protocol):
    """The component that turns a changed configuration file into a revision."""

    @property
    def error(self) -> str: ...
    def compare(self, loaded: LoadedConfig) -> FileState: ...
    async def settle(self) -> bool: ...


@runtime_checkable
class Revisions(Protocol):
    """The feature that replicates the configuration. It has no importer without a cluster."""

    def get_importer(self) -> FileImporter | None: ...


class Reloader:
    """Holder of a node's active configuration, which applies reloads one at a time."""

    def __init__(
        self,
        loaded: LoadedConfig,
        load: Callable[[], LoadedConfig],
        apply: Callable[[Config], Awaitable[None]],
        features: Features,
        availability: SiteAvailability,
        on_reload: Callable[[], None] = lambda: None,
        needs_restart: tuple[str, ...] = (),
    ) -> None:
        self._loaded = loaded
        self._files = digest_named_files(loaded)
        self._load = load
        self._apply = apply
        self._on_reload = on_reload
        self.lock = asyncio.Lock()
        """Held while a configuration is being applied."""
        self._features = features
        self.availability = availability
        self._has_down_site = asyncio.Event()
        self.error = ""
        """Why the last reload was rejected, without private values; empty if it was not."""
        self.needs_restart = needs_restart
        """The options whose new values the last applied reload has left for a restart."""

    @property
    def _importer(self) -> FileImporter | None:
        revisions = self._features.find(Revisions)
        return None if revisions is None else revisions.get_importer()

    @property
    def has_file(self) -> bool:
        """Whether the node was started with a configuration file that can be reloaded."""
        return self._loaded.file is not None

    @property
    def loaded(self) -> LoadedConfig:
        """The active configuration."""
        return self._loaded

    async def preview_cluster_config(
        self, shared: SharedText, *, is_proposal: bool = False
    ) -> LoadedConfig:
        """Merge the cluster configuration `shared` with the local settings, without applying it.

        Raises:
            ConfigError: The merged configuration is invalid, or a proposal introduces a site fault.
        """
        assessment = await self._assess(await asyncio.to_thread(self._loaded.with_shared, shared))
        loaded = assessment.loaded
        if not is_proposal:
            return loaded
        assessment.reject_introduced_errors()
        # A new directory that does not exist is left to the connection check, which is optional.
        edited = {each.site for each in assessment.introduced}
        edited -= {each.site for each in assessment.faults if each.is_error}
        return loaded.with_down_sites(loaded.config.down_sites - edited)

    async def list_unusable_files(self) -> set[Path]:
        """Return the files and directories that cause the faults of sites."""
        assessment = await self.availability.assess(self._loaded, self._loaded)
        return {file for fault in assessment.faults for file in fault.files}

    async def check_edited_file(self) -> None:
        """Raise `ConfigError` if a restart would apply an edit of the file that breaks a site."""
        loaded = self._loaded
        if loaded.file_state is FileState.AHEAD:
            try:
                active = await asyncio.to_thread(loaded.with_shared, loaded.shared)
            except ConfigError:
                return  # The revision does not fit the new settings, so nothing can be compared.
            (await self.availability.assess(active, loaded)).reject_introduced_errors()

    async def check_sites(self) -> None:
        """Check what the sites need, and load those that are repaired. The caller holds `lock`."""
        assessment = await self.availability.assess(self._loaded, self._loaded)
        is_repaired = not set(self.availability.faults) <= set(assessment.faults)
        if is_repaired or assessment.loaded is not self._loaded:
            await self._activate(assessment)
        else:
            self.availability.commit(assessment)

    async def watch_sites(self) -> None:
        """Repeat `check_sites` until cancelled."""
        elapsed_s = 0.0
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SITE_CHECK_S):
                    await self._has_down_site.wait()
                    await asyncio.sleep(max(DOWN_SITE_CHECK_S, elapsed_s / _CHECK_SHARE_MAX))
            async with self.lock:
                started_s = time.monotonic()
                try:
                    await self.check_sites()
                except (ConfigError, OSError) as error:
                    _log.warning("site check failed", extra={"reason": str(error)})
                elapsed_s = time.monotonic() - started_s

    async def apply_cluster_config(self, shared: SharedText) -> None:
        """Apply the cluster configuration `shared` to the running node.

        The local configuration file is not reread, because someone may be in the middle of editing
        it.

        Raises:
            ConfigError, OSError: The configuration was not applied, and nothing has changed.
        """
        async with self.lock:
            await self._put(await asyncio.to_thread(self._loaded.with_shared, shared))

    async def confirm_file(self, shared: SharedText) -> bool:
        """Return whether `shared` equals the running file, and if so make it the revision."""
        digest = await asyncio.to_thread(digest_settings, shared.text)
        async with self.lock:
            loaded = self._loaded
            is_served = loaded.file_state.runs_file and not loaded.config.lacks_revision
            if not is_served or digest != loaded.own.digest:
                return False
            self._loaded = replace(loaded, shared=shared, file_state=FileState.EQUAL)
            return True

    async def set_revision_missing(self, *, is_missing: bool) -> None:
        """Make a node that runs no revision respond with 503, or serve its own sites again."""
        async with self.lock:
            if self._loaded.shared is None and self._loaded.config.lacks_revision != is_missing:
                await self._put(self._loaded.with_missing_revision(is_missing=is_missing))

    def keep_files(self) -> None:
        """Record the files that were just applied as the ones to use after a crash."""
        named = [file for path, (file, _) in self._files.items() if not path.startswith("site.")]
        config_files.keep("settings", filter(None, (self._loaded.file, *named)))
        self.availability.keep_files()

    def describe_settings(self) -> list[Setting]:
        """Return each option's value and source, and whether it can change without a restart."""
        return [
            {
                "path": row["path"],
                "source": row["source"],
                "text": row["text"],
                "value": row["value"],
                "is_live": _is_live(row["path"]),
            }
            for row in self._loaded.describe_settings()
        ]

    async def run(self, *, by: str, is_dry_run: bool = False) -> ReloadReport:
        """Reread the configuration file and environment, and apply them unless `is_dry_run`.

        Args:
            by: The requester, for the audit log.
        """
        async with self.lock:
            report = await self._run(is_dry_run=is_dry_run)
        if not is_dry_run:
            self.error = "" if report.is_applied else hide_error_details(report.errors[0])
        if report.is_applied and self._importer is not None:
            report = await self._await_revision(self._importer, report)
        if report.is_applied and report.errors:
            warnings = (*report.warnings, "only the node settings were reloaded")
            report = replace(report, is_applied=False, warnings=warnings)
        extra = {
            "by": by,
            "warnings": list(report.warnings),
            "changes": [path for path, _, _ in report.changes],
            "needs_restart": list(report.needs_restart),
        }
        if report.errors and not is_dry_run:
            _log.error(
                "configuration reload failed", extra={**extra, "errors": list(report.errors)}
            )
        elif not is_dry_run:
            _log.info("configuration reloaded", extra=extra)
        return report

    async def _await_revision(self, importer: FileImporter, report: ReloadReport) -> ReloadReport:
        if await importer.settle():
            return replace(report, errors=(importer.error,) if importer.error else ())
        if importer.compare(self._loaded) is not FileState.AHEAD:
            return report
        text = (
            "the change applies only to this node until the cluster accepts it as a revision: see "
            "`neurocache ctl config history`"
        )
        return replace(report, warnings=(text, *report.warnings))

    async def _run(self, *, is_dry_run: bool) -> ReloadReport:
        try:
            loaded, report = await asyncio.to_thread(self._read)
            assessment = await self._assess(loaded)
            # Under a revision, the reload changes no site, and may revoke a directory.
            if loaded.file_state.runs_file and not self._loaded.config.lacks_revision:
                assessment.reject_introduced_errors()
            _reject_unusable_files(assessment, report)
        except ConfigError as error:
            return ReloadReport(False, errors=error.faults or (error.message,))
        faults = (
            f"site `{each.site}`: {each.reason}" if each.site else each.reason
            for each in assessment.faults[:REPORTED_MAX]
        )
        report = replace(report, warnings=(*report.warnings, *faults))
        if is_dry_run:
            return report
        try:
            await self._activate(assessment)
        except (ConfigError, OSError) as error:
            return replace(report, errors=(str(error),))
        self.needs_restart = report.needs_restart
        self.keep_files()
        self._on_reload()
        return replace(report, is_applied=True)

    def _read(self) -> tuple[LoadedConfig, ReloadReport]:
        old, new = self._loaded, self._load()
        # A corrected file can make the saved revision usable again.
        state, shared = new.file_state, old.shared or new.shared
        if shared is None:
            new = new.with_missing_revision(is_missing=old.config.lacks_revision)
        elif self._importer is not None:
            state = self._importer.compare(new)
        else:
            record = read_import_record(old.config.node.data_dir)
            state = new.compare_file(record, digest_settings(shared.text))
        # The loader has used the saved revision, which is not the running one on a canary node.
        if (new.shared, new.file_state) != (shared, state):
            new = new.with_shared(shared, state)
        changes = _compare(_describe_changed(old, new), _describe_changed(new, old))
        changes += [
            (path, FormattedValue(before, is_public=True), FormattedValue(after, is_public=True))
            for path, before, after in find_replaced_files(self._files, digest_named_files(new))
        ]
        fixed = tuple(path for path, _, _ in changes if not _is_applied(path, old, new))
        report = ReloadReport(False, tuple(changes), fixed)
        if shared and (error := describe_file_error(state, new.file, shared.number)):
            report = replace(report, errors=(error,))
        elif shared and state is FileState.BEHIND and (new.own.digest or old.own.digest):
            text = (
                f"{shared.name} differs from the file and stays active; to replace it, run "
                f"`neurocache ctl config push {new.file}`"
            )
            report = replace(report, warnings=(text,))
        return new, report

    async def _assess(self, loaded: LoadedConfig) -> Assessment:
        return await self.availability.assess(self._loaded, merge_reloadable(self._loaded, loaded))

    async def _put(self, loaded: LoadedConfig) -> None:
        await self._activate(await self._assess(loaded))

    async def _activate(self, assessment: Assessment) -> None:
        loaded = assessment.loaded
        files = await asyncio.to_thread(digest_named_files, loaded)
        await self._apply(loaded.config)
        self._loaded = loaded
        self.availability.commit(assessment)
        self.availability.keep_files()
        if loaded.config.down_sites:
            self._has_down_site.set()
        else:
            self._has_down_site.clear()
        fixed = {path: file for path, file in self._files.items() if not _is_live(path)}
        self._files = {path: file for path, file in files.items() if _is_live(path)} | fixed


def _reject_unusable_files(assessment: Assessment, report: ReloadReport) -> None:
    """Fail a reload whose only possible purpose is to load files that are unusable."""
    by_path = {f"site.{each.site}.{each.key}": each for each in assessment.faults if each.files}
    changed = [path for path, _, _ in report.changes]
    if by_path.keys() >= set(changed):
        faults = [by_path[path] for path in changed]
        if not assessment.loaded.config.down_sites:  # Replaced certificates are not in the report.
            faults += [each for each in assessment.faults if not each.site]
        replace(assessment, introduced=tuple(faults)).reject_introduced_errors()


def merge_reloadable(active: LoadedConfig, loaded: LoadedConfig) -> LoadedConfig:
    """Return the configuration that is in effect after a reload of `loaded`."""
    # Keep the old value of options that need a restart, so later reloads still report them.
    values = tuple(
        new if _is_applied(new.option.path, active, loaded) else old
        for old, new in zip(active.values, loaded.values, strict=True)
    )
    return replace(loaded, config=_merge(active.config, loaded.config), values=values)


def list_deferred(active: LoadedConfig, loaded: LoadedConfig) -> tuple[str, ...]:
    """Return the options whose values in `loaded` a reload leaves for a restart."""
    changes = _compare(_describe_changed(active, loaded), _describe_changed(loaded, active))
    return tuple(path for path, _, _ in changes if not _is_applied(path, active, loaded))


def _is_live(path: str) -> bool:
    return path.startswith(_LIVE_PREFIXES) and path != _FIXED_OPTION


def _is_applied(path: str, active: LoadedConfig, loaded: LoadedConfig) -> bool:
    """Whether a reload of `loaded` applies an option."""
    is_deferred = path.startswith("https.") and _defers_https(active.config, loaded.config)
    return _is_live(path) and not is_deferred


def _defers_https(old: Config, new: Config) -> bool:
    """Whether `new` starts redirecting to HTTPS on a port that only a restart opens.

    `[https]` then waits for the restart too. Otherwise, the node would redirect its visitors to a
    closed port, and would fail the validations of its ACME orders.
    """
    starts_redirect = new.https.redirect and not old.https.redirect
    return starts_redirect and old.edge.bind.port != new.edge.bind.port


def _merge(old: Config, new: Config) -> Config:
    """Return `old` with the options that can change at run time taken from `new`."""
    cache = replace(new.cache, object_bytes_max=old.cache.object_bytes_max)
    edge = replace(
        old.edge,
        trusted_proxies=new.edge.trusted_proxies,
        trust_forwarded_host=new.edge.trust_forwarded_host,
    )
    log = replace(new.log, level=old.log.level, format=old.log.format)
    return replace(
        old,
        node=replace(old.node, directories=new.node.directories),
        edge=edge,
        admin=replace(old.admin, purge_from=new.admin.purge_from),
        https=old.https if _defers_https(old, new) else new.https,
        zone=new.zone,
        sites=new.sites,
        private_files=new.private_files,
        lacks_revision=new.lacks_revision,
        origin=new.origin,
        cache=cache,
        policy=new.policy,
        log=log,
    )


def _describe_changed(loaded: LoadedConfig, other: LoadedConfig) -> dict[str, FormattedValue]:
    """Describe `loaded` without the sites that it shares with `other`, which may be thousands."""
    same = set(map(id, other.config.sites))
    sites = tuple(site for site in loaded.config.sites if id(site) not in same)
    return replace(loaded, config=replace(loaded.config, sites=sites)).format_values()


def _compare(old: dict[str, FormattedValue], new: dict[str, FormattedValue]) -> list[Change]:
    paths = [*old, *(path for path in new if path not in old)]
    return [
        (path, old.get(path, _UNSET), new.get(path, _UNSET))
        for path in paths
        if old.get(path) != new.get(path)
    ]

"""Keeps a node on its cluster's active configuration revision."""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Final

from neuro.edge.feature import Feature
from neuro.features.rollout.status import RolloutFields
from neuro.telemetry.alerts import make_alerts

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Iterable,
    )

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.edge.service import EdgeService
    from neuro.features.rollout.file_importer import FileImporter
    from neuro.features.rollout.node_interfaces import (
        ConfigReloader,
        EdgeSettingsFactory,
        Purger,
    )
    from neuro.features.rollout.revision_admin_commands import RevisionCommands
    from neuro.telemetry.schemas.status import Alert


_HISTORY_COMMAND: Final = "neurocache ctl config history"
_log = logging.getLogger("neuro.server")


class RolloutFeature(Feature):
    """The configuration revisions of a node. All `features` validate each new revision.

    The active revision is applied on entry, provided that the cluster responds in time.
    """

    routes = ("neuro.features.rollout.routes",)
    schema_fields = {"Status": RolloutFields}

    def __init__(
        self,
        edge: EdgeService,
        control: Control | None,
        reloader: ConfigReloader,
        settings_factory: EdgeSettingsFactory,
        features: Iterable[Feature],
        *,
        purger: Purger,
        is_first_worker: bool,
    ) -> None:
        self._reloader = reloader
        self._reconciler: contextlib.AbstractAsyncContextManager[RevisionCommands | None] = (
            contextlib.nullcontext()
        )
        self.commands: RevisionCommands | None = None
        """None without a control plane."""
        if control is not None:
            from neuro.features.rollout import reconciler, revision_admin_commands  # noqa: PLC0415 (cluster only)

            parts = reconciler.ReconcilerDependencies(
                control.plane,
                reloader,
                settings_factory,
                edge,
                purger,
                features,
                lambda: control.has_peers,
            )
            self._reconciler = revision_admin_commands.run_reconciler(
                parts, is_first_worker=is_first_worker
            )

    @classmethod
    def list_lazy_modules(cls, config: Config) -> list[str]:
        return ["neuro.features.rollout.revision_admin_commands"] if config.cluster.enabled else []

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._reconciler as self.commands:
            self._warn_about_sites()
            yield

    def _warn_about_sites(self) -> None:
        loaded = self._reloader.loaded
        for reason in loaded.misleading:
            _log.warning(
                "revision has a setting that is no longer accepted", extra={"reason": reason}
            )
        if loaded.config.lacks_revision:
            faults = loaded.revision_error.faults if loaded.revision_error else ()
            reason = "; ".join(faults) or "the node has no usable copy of the active revision"
            _log.warning("sites unavailable", extra={"reason": reason})
        elif self.commands is None and loaded.shared and not loaded.file_state.runs_file:
            extra = {"revision": loaded.shared.number}
            _log.warning("saved revision used instead of the file", extra=extra)

    def get_importer(self) -> FileImporter | None:
        """Return what turns the node's changed file into a revision, if it has a control plane."""
        return None if self.commands is None else self.commands.reconciler.importer

    def describe_status(self) -> RolloutFields:
        return {"revision": None if self.commands is None else self.commands.reconciler.describe()}

    def list_alerts(self, status: RolloutFields) -> list[Alert]:
        texts = []
        if (revision := status["revision"]) and revision["error"]:
            texts.append(f"this node cannot apply the cluster configuration: {revision['error']}")
        if revision and revision["file_error"]:
            texts.append(revision["file_error"])
        alerts = make_alerts("configuration", (("error", text, _HISTORY_COMMAND) for text in texts))
        if misleading := self._reloader.loaded.misleading:
            text = f"correct this setting, because new revisions reject it: {misleading[0]}"
            alerts += make_alerts("configuration", [("warning", text, "neurocache ctl config get")])
        return alerts

    def find_lag_warnings(self) -> list[str]:
        return ["config_behind"] if self.commands and self.commands.reconciler.apply_error else []

    def find_warnings(self) -> list[str]:
        importer = self.get_importer()
        return ["config_file_not_applied"] if importer and importer.error else []

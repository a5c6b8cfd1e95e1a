"""Connects purging to the edge port and to the cluster's log."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.edge.feature import Feature
from neuro.errors import StartError
from neuro.features.purge.announced_paths import AnnouncedPaths
from neuro.features.purge.cluster_invalidation import ClusterInvalidation
from neuro.features.purge.history import PurgeHistory
from neuro.features.purge.http_purge_handler import PurgeMethod
from neuro.features.purge.lag_monitor import PurgeLagMonitor
from neuro.features.purge.log import PURGE_LOG_NAME, LocalPurgeLog
from neuro.features.purge.lost_invalidations import LostInvalidations
from neuro.features.purge.purger import Purger
from neuro.features.purge.status import PurgeStats
from neuro.telemetry.alerts import make_alerts
from neuro.util import file_status
from neuro.util.clock import read_boot_time_s
from neuro.util.deadlines import scale_deadline
from neuro.util.service import run_tasks
from neuro.util.tasks import wait_until

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Iterator,
    )

    from neuro.cluster.coordination.rewind_alert import LostState
    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.settings import EdgeSettings
    from neuro.features.purge.history import PurgeListener
    from neuro.telemetry.schemas.status import Alert
    from neuro.telemetry.stat_declarations import Stats


CATCH_UP_WAIT_S: Final = scale_deadline(5.0)
"""How long a replacement worker lets connections wait for purge catch-up. Enough for an election,
if there is a quorum.
"""


class PurgeFeature(Feature):
    """The purges of a node. `control` is None without a cluster.

    Raises:
        StartError: The purge log cannot be opened.
    """

    routes = ("neuro.features.purge.routes",)

    def __init__(
        self,
        config: Config,
        edge: EdgeService,
        control: Control | None,
        *,
        has_cache: bool,
    ) -> None:
        self._edge = edge
        self._control = control
        self._has_cache = has_cache
        has_log = file_status.exists(config.node.data_dir / PURGE_LOG_NAME)
        if has_log or edge.store.restore_status().previous != "none":
            calls.begin_history(edge.engine)
        self._log = _open_purge_log(config)
        self.history = PurgeHistory(edge.engine)
        self.purger = Purger(
            edge.store,
            self._log,
            self.history,
            edge.clock,
            # A bound method would keep the site table that a reload replaces.
            lambda selector: edge.sites.normalize_selector(selector),  # noqa: PLW0108
            lambda purges: self._losses.apply(purges),  # noqa: PLW0108
        )
        data_dir = config.node.data_dir
        losses = LostInvalidations(edge, self.purger, control, data_dir)
        self._losses: LostInvalidations = losses
        self._announced = AnnouncedPaths(self.purger, edge.queries, losses, control, data_dir)
        self._invalidation = ClusterInvalidation(config, edge, self.purger, losses, control)
        self.request_services = (
            losses.outbox,
            *self._announced.request_services,
            *self._invalidation.request_services,
        )
        self._method = PurgeMethod(
            self.purger, edge.settings.purge_tokens, edge.clock, edge.get_sites
        )
        self.rejections = self._method.rejections
        edge.router.register("purge", self._method.handle)
        if control is not None:
            self._join(config, control)

    def _join(self, config: Config, control: Control) -> None:
        edge = self._edge
        log = control.plane.purges
        self._shared = self.purger.use_cluster_log(
            log,
            lambda: control.has_had_peers,
            control.plane.rewind_alert,
            node=config.node.id,
            may_have_missed=control.has_peers,
        )
        self._lag = PurgeLagMonitor(
            log,
            edge.store.slab,
            lambda: control.has_peers,
            lag_max_s=config.cluster.purge_lag_max_ms / 1_000,
            now_s=read_boot_time_s(),
        )

    async def _lifespan(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self._log.close)
            await stack.enter_async_context(self.purger)
            await stack.enter_async_context(self._announced)
            await stack.enter_async_context(self._invalidation)
            if self._control is not None:
                await stack.enter_async_context(run_tasks(self._lag.run))
            yield

    def replace_copies(self, key: bytes, exempt_node: int) -> None:
        """Purge a page on all nodes except `exempt_node`, where a check has replaced or removed it.

        This returns at once. The purge is batched, and retried until it is committed.
        """
        self._invalidation.replace_copies(key, exempt_node)

    def report_loss(self, authority: bytes, cause: str) -> None:
        """Have all nodes revalidate the site of a host, at a limited rate. `cause` is logged."""
        self._losses.report(authority, cause)

    def add_listener(self, listener: PurgeListener) -> None:
        """Report each later purge to another feature."""
        self.history.listeners.append(listener)

    def is_catching_up(self) -> bool:
        """Whether objects from before the start are hidden until missed purges are applied."""
        return self._control is not None and self._shared.is_catching_up

    def is_lagging(self) -> bool:
        """Whether cached objects are revalidated, because this node may be missing purges."""
        return self._control is not None and self._edge.store.slab.is_revalidating

    def get_position(self) -> int:
        """Return the sequence number of the cluster's last purge that this node has applied."""
        return 0 if self._control is None else self._shared.position

    async def finish_start(self, *, is_first_worker: bool) -> None:
        if not is_first_worker:
            await wait_until(lambda: not self.is_catching_up(), CATCH_UP_WAIT_S)

    def install_sites(self, settings: EdgeSettings, _table: SiteTable, /) -> None:
        self._method.set_allowed_clients(settings.purge_from, proxies=settings.trusted_proxies)
        self._method.set_tag_headers(
            site.rules.purge.request_header_name for site in settings.sites if site.rules
        )
        self._edge.router.set_purge_methods(self._method.methods)

    def read_metrics(self) -> Iterator[Stats]:
        if self._control is not None:
            stats: PurgeStats = {
                "catchup_active": int(self.is_catching_up()),
                "lag": max(0, self._control.plane.purges.last_sequence - self.get_position()),
                "revalidating": int(self.is_lagging()),
            }
            yield PurgeStats, stats

    def list_alerts(self, _status: object) -> list[Alert]:
        alerts = make_alerts("", self.rejections.list_alerts())
        if lost := ", ".join(self._list_lost()):
            text = (
                "the cluster's log was restored or replaced, and this node has kept its newer "
                f"state ({lost})"
            )
            alerts += make_alerts("cluster", [("warning", text, "neurocache doctor")])
        return alerts

    def find_warnings(self) -> list[str]:
        return ["log_rewound"] if self._list_lost() else []

    def _list_lost(self) -> list[LostState]:
        return [] if self._control is None else self._control.plane.rewind_alert.list_lost()

    def find_unready_reasons(self) -> list[str]:
        return ["purges_failing"] if self._has_cache and self.purger.is_disk_failing else []

    def find_lag_warnings(self) -> list[str]:
        return ["purges_lagging"] if self.is_lagging() else []


def _open_purge_log(config: Config) -> LocalPurgeLog:
    """Open the purge log in the data directory, or raise `StartError`."""
    path = config.node.data_dir / PURGE_LOG_NAME
    try:
        return LocalPurgeLog(path)
    except OSError as error:
        raise StartError(
            f"cannot open the purge log `{path}`: {error.strerror}",
            hint="choose a directory that this user can write with `--data DIR`",
        ) from error

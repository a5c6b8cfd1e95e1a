"""Adds prediction, prefetching and the budgeted serving of stale responses to a node.

`training_feature` adds the training of their models, and the admin API for both features.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING

from neuro.abi import topics
from neuro.edge.feature import Feature
from neuro.features.learning.pipeline import Pipeline
from neuro.features.learning.ppo.agent import OnlineAgent
from neuro.features.learning.stale.budgets import StalenessBudgets
from neuro.features.learning.stale.change_history import DURATION
from neuro.features.learning.stale.duration_policy import DurationPolicy
from neuro.features.learning.status.node_fields import StatusFields
from neuro.features.learning.status.prediction import PREFETCH_KINDS
from neuro.telemetry.alerts import make_alerts

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Sequence,
    )

    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.cache.purge_rule import Purge
    from neuro.engine.settings import EdgeSettings, SiteSettings
    from neuro.features.learning.freshness_interface import Freshness, Purges
    from neuro.features.learning.status.prediction import Outcomes, Prediction
    from neuro.telemetry.schemas.status import Alert


class PredictionFeature(Feature):
    """The feature that learns from a node's traffic what to prefetch, what to revalidate before it
    expires, and which expired objects to serve without waiting for the origin.
    """

    schema_fields = {"Status": StatusFields}

    def __init__(self, edge: EdgeService, freshness: Freshness, purges: Purges) -> None:
        self._edge = edge
        self.agent = OnlineAgent(edge.data_dir, edge.access.cpu)
        self.parser = freshness.parser
        self._duration = DurationPolicy(edge, self.agent.learner(DURATION), freshness.rates)
        freshness.listen_to_fetches(before=self._duration.train, after=self._duration.correct)
        self.stale_budget = StalenessBudgets(edge)
        purges.add_listener(self)
        self.pipeline: Pipeline | None = None
        """The service that predicts requests and prefetches them, or None if prediction is
        disabled.
        """
        if (settings := edge.settings.prediction) is None:
            return
        self.pipeline = Pipeline(edge, settings, freshness, self.agent)
        edge.queries.register(topics.SPECULATION_RULES, self.pipeline.speculation.serve)
        edge.queries.register(topics.HOVER, self.pipeline.record_hover)
        self.pipeline.visitors.view_listeners += [
            freshness.record_accesses,
            self.stale_budget.record_prefetched_views,
        ]

    async def _lifespan(self) -> AsyncIterator[None]:
        pipeline = self.pipeline or contextlib.nullcontext()
        async with self.agent, pipeline:
            yield

    def on_purge_begun(self, purge: Purge) -> None:
        """Ignore the start of a purge. Purged pages can be prefetched again only once it has
        ended.
        """

    def on_purge_ended(self, purge: Purge) -> None:
        """Let the objects that a finished purge has removed from the cache be prefetched again."""
        if self.pipeline is not None:
            self.pipeline.record_purge(purge)

    def install_sites(self, _settings: EdgeSettings, table: SiteTable, /) -> None:
        if self.pipeline is None:
            return
        self.pipeline.forget_public_pages()
        if table.lost_hosts:
            self.pipeline.forget_links(table.lost_hosts)

    def open_site(self, settings: SiteSettings, site: Site, /) -> Site:
        is_predicting = self.pipeline is not None
        opened = replace(
            site,
            has_adaptive_ttl=settings.adaptive_ttl and is_predicting,
            is_staleness_projected=is_predicting,
        )
        self.stale_budget.open(opened)
        return opened

    def retain_sites(self, sites: Sequence[Site]) -> None:
        self.stale_budget.retain(sites)
        is_used = any(site.has_staleness_budget for site in sites)
        self._duration.learner.unused_reason = "" if is_used else "no site has a staleness budget"

    def describe_status(self) -> StatusFields:
        return {"parser_error": self.parser.error}

    def list_alerts(self, status: StatusFields) -> list[Alert]:
        if not (error := status["parser_error"]):
            return []
        text = (
            f"pages get no speculation rules, because the parser worker {error}; "
            "it needs seccomp and permission to start a process"
        )
        return make_alerts("", [("warning", text, "neurocache doctor")])

    def count_savings(self) -> dict[str, int]:
        pipeline = self.pipeline
        stale = self.stale_budget.describe()
        state: Prediction = {"enabled": False} if pipeline is None else pipeline.describe()
        refreshes = [state["refresh"]] if "refresh" in state else []
        prefetches: list[Outcomes] = [state[kind] for kind in PREFETCH_KINDS if kind in state]
        hints = state.get("hints")
        return {
            "browser_prefetches": hints["prefetched"] if hints else 0,
            "browser_clicks": hints["used"] if hints else 0,
            "browser_bytes": hints["prefetched_bytes"] if hints else 0,
            "browser_used_bytes": hints["used_bytes"] if hints else 0,
            "background_bytes": sum(each["fetched_bytes"] for each in prefetches + refreshes),
            "background_used_bytes": sum(each["used_bytes"] for each in prefetches + refreshes),
            # In steps of 100 ms, so that an idle node has nothing to store.
            "learning_cpu_ms": 100 * int(10 * state["cpu"]["spent_s"]) if "cpu" in state else 0,
            "prefetches": sum(each["fetched"] + each["failed"] for each in prefetches),
            "prefetch_avoided": sum(each["saved"] for each in prefetches),
            "prefetch_saved_ms": _to_ms(sum(each["saved_s"] for each in prefetches)),
            "refreshes": sum(each["fetched"] + each["failed"] for each in refreshes),
            "refresh_avoided": sum(each["saved"] for each in refreshes),
            "refresh_saved_ms": _to_ms(sum(each["saved_s"] for each in refreshes)),
            "hits_lost": 0 if pipeline is None else pipeline.scheduler.admission.hits_lost,
            "lost_ms": 0 if pipeline is None else _to_ms(pipeline.scheduler.admission.lost_s),
            "stale_avoided": stale["active"]["served_stale"] - stale["active"]["checked"],
            "stale_saved_ms": _to_ms(stale["active"]["saved_s"]),
            "stale_outdated": stale["active"]["outdated"],
        }


def _to_ms(duration_s: float) -> int:
    return round(1_000 * duration_s)

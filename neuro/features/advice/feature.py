"""Connects the caching advice to the engine's samples and to the other members."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.edge.feature import Feature
from neuro.features.advice.collector import AdviceCollector
from neuro.telemetry.alerts import make_alerts

if TYPE_CHECKING:
    from neuro.edge.peers.member_queries import MemberQueries
    from neuro.edge.service import EdgeService
    from neuro.telemetry.schemas.status import Alert


ADVICE_PATH: Final = b"/advice"
"""Where a member offers its evidence to the others."""


class AdviceFeature(Feature):
    """The caching advice of a node."""

    routes = ("neuro.features.advice.routes",)

    def __init__(self, edge: EdgeService, members: MemberQueries) -> None:
        self._collector = AdviceCollector(
            edge.queries,
            edge.get_sites,
            edge.access,
            edge.store.slab,
            edge.clock,
            excluded_urls=edge.settings.excluded_urls,
        )
        members.offer(ADVICE_PATH, self._collector.query)

    def list_alerts(self, _status: object) -> list[Alert]:
        found = self._collector.list_alerts()
        return make_alerts("", ((level, text, "neurocache doctor") for level, text in found))

"""Connects the caching advice to the engine's samples and to the other members."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cluster.coordination.member_calls import Procedure
from neuro.edge.feature import Feature
from neuro.features.advice.collector import AdviceCollector
from neuro.features.advice.evidence import Evidence
from neuro.features.advice.site_test import run_site_test
from neuro.features.advice.site_test_output import format_site_test
from neuro.telemetry.alerts import make_alerts

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.coordination.member_calls import Calls
    from neuro.config import Config
    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.parsing.parser import Parser
    from neuro.edge.service import EdgeService
    from neuro.engine.settings import EdgeSettings
    from neuro.features.advice.status import SiteTest
    from neuro.telemetry.schemas.status import Alert


READ_EVIDENCE: Final[Procedure[str, dict[str, Evidence]]] = Procedure(
    "read-evidence", str, dict[str, Evidence], is_confidential=True
)
_CONCURRENT_TESTS_MAX: Final = 4


class AdviceFeature(Feature):
    """The caching advice and the site test of a node."""

    routes = ("neuro.features.advice.routes",)

    def __init__(
        self,
        edge: EdgeService,
        calls: Calls,
        parser: Parser,
        has_copy: Callable[[bytes], bool],
        make_settings: Callable[[Config], EdgeSettings],
    ) -> None:
        self._calls = calls
        self._parser = parser
        self._make_settings = make_settings
        self._test_slots = asyncio.Semaphore(_CONCURRENT_TESTS_MAX)
        self._collector = AdviceCollector(
            edge.queries,
            edge.get_sites,
            edge.read_site_counts,
            has_copy,
            edge.clock,
            excluded_urls=edge.settings.excluded_urls,
        )

    async def _lifespan(self) -> AsyncIterator[None]:
        with self._calls.offer(READ_EVIDENCE, self._collector.query):
            yield

    async def check_site(self, config: Config, site: SiteConfig) -> SiteTest:
        """Run the site test for a site as it would be served on a node with `config`."""
        async with self._test_slots:
            settings = await asyncio.to_thread(self._make_settings, replace(config, sites=(site,)))
            return await run_site_test(settings.sites[0], self._parser)

    async def extend_banner(self, config: Config) -> list[str]:
        site = next((each for each in config.sites if each.is_default), None)
        if site is None or config.origin.url is None:
            return []
        test = await self.check_site(config, site)
        lines = format_site_test(config.origin.url, test)
        if test["pages"] and test["recipe"] and not site.recipe:
            lines.append("This node has no recipe. `neurocache config init --from-node` saves one.")
        elif test["adoption"]:
            lines.append("`neurocache config init --from-node` saves that setting.")
        return ["\n".join(lines)]

    def list_alerts(self, _status: object) -> list[Alert]:
        found = self._collector.list_warnings()
        return make_alerts("", (("warning", text, "neurocache doctor") for text in found))

"""Runs the site test in this process, for the commands that need no node."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.edge.parsing.parser import Parser
from neuro.engine.cpu_budget import CpuBudget
from neuro.features.advice.site_test import run_site_test
from neuro.server.edge_settings import make_edge_settings

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config import Config
    from neuro.config.sites.schema import SiteConfig
    from neuro.features.advice.status import SiteTest

SITES_MAX: Final = 10
"""Sites that one command tests. They are tested at the same time."""


def run_site_tests(config: Config, sites: Sequence[SiteConfig]) -> list[SiteTest]:
    """Test the first `SITES_MAX` sites, as a node with `config` would serve them."""
    settings = make_edge_settings(replace(config, sites=tuple(sites[:SITES_MAX])), "site-test")

    async def run() -> list[SiteTest]:
        async with Parser(CpuBudget()) as parser:
            return await asyncio.gather(*(run_site_test(each, parser) for each in settings.sites))

    return asyncio.run(run())

"""Runs the site test in this process."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from neuro.config import load_config
from neuro.config.sites.site_loader import read_sites
from neuro.edge.parsing import worker
from neuro.edge.parsing.parser import Parser
from neuro.engine.cpu_budget import CpuBudget
from neuro.features.advice import page_fetcher
from neuro.features.advice.site_test import run_site_test
from neuro.server.edge_settings import make_edge_settings
from tests.support.page_origin import HOST

if TYPE_CHECKING:
    from neuro.features.advice.status import SiteTest
    from tests.support.recording_origin import RecordedRequest

CONFIG = load_config({}, {}).config


class LocalParser(Parser):
    """Runs the worker's tasks in this process, which saves its start."""

    async def _run_job(self, header: bytes, body: bytes) -> bytes:
        return worker.run_job(header, body)


async def check_origin(url: str, **settings: object) -> SiteTest:
    sites, errors = read_sites(
        [{"hosts": [HOST], "origins": [url], **settings}], lambda *_: "", Path
    )
    assert not errors
    (site,) = make_edge_settings(replace(CONFIG, sites=sites), "test").sites
    return await run_site_test(site, LocalParser(CpuBudget()))


def read_address(sent: RecordedRequest) -> str:
    return (sent.get(b"x-forwarded-for") or b"").decode()


@pytest.fixture
def no_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_fetcher, "INTERVAL_S", 0)
    for phase in ("FRONT_PAGE", "LISTING", "COMPARISON"):
        monkeypatch.setattr(page_fetcher, f"{phase}_TIMEOUT_S", 60)

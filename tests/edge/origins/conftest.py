"""Fixtures of the upstream tests: an origin that sends scripted bytes."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest_asyncio

from neuro.engine.settings import OriginSettings
from tests.edge.origins.proxy_fixtures import StartProxy
from tests.edge.origins.upstream_fixtures import CALM, run_engine
from tests.support.edge import Edge, run_edge
from tests.support.scripted_origin import ScriptedOrigin


@pytest_asyncio.fixture
async def engine() -> AsyncIterator[None]:
    with run_engine():
        yield


@pytest_asyncio.fixture
async def origin(engine: None) -> AsyncIterator[ScriptedOrigin]:
    server = ScriptedOrigin()
    await server.start()
    yield server
    await server.stop()


@pytest_asyncio.fixture
async def start_proxy(origin: ScriptedOrigin) -> AsyncIterator[StartProxy]:
    """Return a function that starts a node in front of `origin`, given any origin settings."""
    async with contextlib.AsyncExitStack() as stack:

        async def start(url: str = origin.url, **options: Any) -> Edge:
            settings = OriginSettings(url, **{"timeouts": CALM, **options})
            return await stack.enter_async_context(run_edge(url, origins=settings))

        yield start

"""Client API servers on top of in-memory replicas, for tests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from neuro.kvstore.client.client import Client
from neuro.kvstore.server.server import ClientApi
from tests.kvstore.driver.memory_replica import MemoryCluster
from tests.support.lifecycle import enter_service, exit_service

make_client = partial(Client, timeout_ms=120_000)
"""Creates a client that does not time out on a slow host. A test of a timeout passes its own."""


class InMemoryServers:
    """Cluster members with one API server each. `endpoints` is ordered by member ID."""

    def __init__(self, count: int) -> None:
        self.group = MemoryCluster(count)
        self.servers = [ClientApi(item, item.machine) for item in self.group.replicas]
        self.endpoints: list[str] = []

    async def start(self, number: int) -> None:
        _, port = (await enter_service(self.servers[number])).address
        self.endpoints[number] = f"127.0.0.1:{port}"
        self.group.addresses[number + 1] = self.endpoints[number]


@asynccontextmanager
async def serve(count: int = 1) -> AsyncIterator[InMemoryServers]:
    """A running cluster."""
    cluster = InMemoryServers(count)
    cluster.endpoints = [""] * count
    for number in range(count):
        await cluster.start(number)
    try:
        yield cluster
    finally:
        await asyncio.gather(*(exit_service(server) for server in cluster.servers))

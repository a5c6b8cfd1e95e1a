"""Origin requests that the node's own firewall drops, which TCP does not count as sent."""

from __future__ import annotations

import asyncio
import ctypes
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from neuro.config.sites.origins import RetryConfig
from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.edge.origins.upstream_fixtures import OK
from tests.support.edge import CALM, run_edge
from tests.support.scripted_origin import ScriptedOrigin

CLONE_NEWNET = 0x4000_0000


def drop_packets_to(port: int) -> None:
    chain = f"chain output {{ type filter hook output priority 0; tcp dport {port} drop; }}"
    subprocess.run(["nft", f"table inet test {{ {chain}; }}"], check=True)


async def request_on_blocked_connection() -> bytes | None:
    """Return the Proxy-Status of a request whose idle origin connection has been blocked."""
    origin = ScriptedOrigin()
    await origin.start()
    origin.says(OK, OK)
    settings = OriginSettings(origin.url, timeouts=replace(CALM, connect_ms=3_000))
    origins = OriginsSettings((OriginMember(settings),), retry=RetryConfig(attempts_max=0))
    try:
        async with run_edge(origin.url, origins=origins) as edge:
            assert (await edge.get(b"/a")).status == 200
            drop_packets_to(settings.port)
            return (await edge.get(b"/b")).get(b"proxy-status")
    finally:
        await origin.stop()


@pytest.mark.slow
@pytest.mark.needs("ip", "nft")
def test_dropped_request_fails_at_the_connect_timeout() -> None:
    def run_in_namespace() -> bytes | None:
        # The namespace applies to this thread, and to the threads and processes that it starts.
        if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
            pytest.skip("network namespaces are not permitted")
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        return asyncio.run(request_on_blocked_connection())

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(run_in_namespace).result() == b"NeuroCache; error=connection_timeout"

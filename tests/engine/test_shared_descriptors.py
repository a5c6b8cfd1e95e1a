"""Connections that end while a child process shares their descriptors, between fork and exec."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from pathlib import Path

from tests.engine.engine_driver import listen_settings
from tests.support.edge import Client, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin


def duplicate_server_socket(client: Client) -> socket.socket:
    """Return a second descriptor for the engine's end of the connection."""
    addresses = [client.writer.get_extra_info(name) for name in ("sockname", "peername")]
    for path in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            if not path.is_socket():
                continue
            with socket.socket(fileno=os.dup(int(path.name))) as found:
                if [found.getpeername(), found.getsockname()] == addresses:
                    return socket.socket(fileno=found.detach())
    raise AssertionError("the engine has no socket for this client")


async def test_events_of_a_closed_connection_do_not_reach_the_next(origin: ScriptedOrigin) -> None:
    has_arrived = asyncio.Event()
    origin.gives(b"/next", b"body")

    @origin.on(b"/unanswered")
    async def hang(_: OriginRequest) -> None:
        has_arrived.set()

    async with run_edge(origin.url, listen=listen_settings(thread_count=1)) as edge:
        client = await edge.connect()
        # With this much pipelined input, the engine watches the socket only for a hangup.
        client.writer.write(b"POST /unanswered HTTP/1.1\r\nHost: site.test\r\n\r\n" * 500)
        await asyncio.wait_for(has_arrived.wait(), 30)
        with duplicate_server_socket(client):
            client.close()
            await poll_until(lambda: edge.count("connections_open") == 0)
            assert (await edge.get(b"/next")).body == b"body"

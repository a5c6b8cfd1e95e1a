"""A request to an in-process edge over a new HTTP/2 connection without TLS."""

from __future__ import annotations

import asyncio
import contextlib

import h2.connection
import h2.events

from tests.support.edge import Edge, Reply
from tests.support.waiting import DEADLINE_S


async def get_over_http2(
    edge: Edge, target: bytes, *lines: bytes, method: bytes = b"GET"
) -> tuple[list[bytes], Reply]:
    """Return the `Link` values of the interim responses, and the final response."""
    reader, writer = await asyncio.open_connection("127.0.0.1", edge.service.port)
    start = (b":method: " + method, b":scheme: http", b":authority: site.test", b":path: " + target)
    connection = h2.connection.H2Connection()
    connection.initiate_connection()
    headers = [line.partition(b": ")[::2] for line in (*start, *lines)]
    connection.send_headers(1, headers, end_stream=True)
    links, reply = [], Reply(0, [])
    with contextlib.closing(writer):
        while not reply.is_whole:
            writer.write(connection.data_to_send())
            data = await asyncio.wait_for(reader.read(1 << 16), DEADLINE_S)
            assert data, "the connection has ended"
            for event in connection.receive_data(data):
                assert not isinstance(event, h2.events.StreamReset)
                if isinstance(event, h2.events.InformationalResponseReceived):
                    links += [value for name, value in event.headers if name == b"link"]
                elif isinstance(event, h2.events.ResponseReceived):
                    reply.status, reply.lines = int(event.headers[0][1]), list(event.headers[1:])
                elif isinstance(event, h2.events.DataReceived):
                    reply.body += event.data
                    connection.acknowledge_received_data(event.flow_controlled_length, 1)
                reply.is_whole |= isinstance(event, h2.events.StreamEnded)
    return links, reply

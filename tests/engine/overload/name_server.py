"""A DNS server, and clients that claim to be Googlebot at an edge that verifies them.

Run it as a program in its own network namespace, because it binds port 53.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
from pathlib import Path
from typing import Any

from neuro.engine.explain_query import parse_explain_query
from tests.engine.overload.overloaded_edge import open_overloaded_site
from tests.support.edge import poll_until
from tests.support.scripted_origin import ScriptedOrigin

AGENT = "Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)"
NAMES = {
    "66.249.66.1": "crawl-1.googlebot.com",
    "192.0.2.2": "crawl-1.googlebot.com",  # The owner of an address can give it any reverse name.
    "192.0.2.3": "3.bc.googleusercontent.com",
    "192.0.2.4": "notgooglebot.com",
    "192.0.2.5": "",
}
ADDRESSES = {name: address for address, name in reversed(NAMES.items())}
_A, _PTR, _NO_SUCH_NAME = 1, 12, 3


class NameServer(asyncio.DatagramProtocol):
    """Source: RFC 1035 section 4.1."""

    count = 0

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        self.count += 1
        at, labels = 12, []
        while data[at]:
            labels.append(data[at + 1 : at + 1 + data[at]].decode())
            at += 1 + data[at]
        kind, value = int.from_bytes(data[at + 1 : at + 3]), b""
        if kind == _PTR and (name := NAMES.get(".".join(labels[3::-1]))):
            value = b"".join(bytes([len(x)]) + x.encode() for x in name.split(".")) + b"\0"
        elif kind == _A and (address := ADDRESSES.get(".".join(labels))):
            value = socket.inet_aton(address)
        code = _NO_SUCH_NAME if kind == _PTR and not value else 0
        response = data[:2] + struct.pack("!5H", 0x8180 | code, 1, bool(value), 0, 0)
        record = struct.pack("!3HIH", 0xC00C, kind, 1, 60, len(value)) + value if value else b""
        self._transport.sendto(response + data[12 : at + 5] + record, addr)


async def main(directory: Path) -> None:
    loop, origin = asyncio.get_running_loop(), ScriptedOrigin()
    _, server = await loop.create_datagram_endpoint(NameServer, ("127.0.0.1", 53))
    await origin.start()
    async with open_overloaded_site(origin, directory) as site:
        service = site.edge.service

        async def crawl(client: str) -> None:
            await site.start_request(b"/page", b"User-Agent: " + AGENT.encode(), client=client)
            await poll_until(lambda: not service.overload._bots._pending)

        await crawl("66.249.66.1")
        assert not server.count  # No lookups under normal load.
        site.overload()
        for client in NAMES:
            await crawl(client)
            query: dict[str, Any] = {
                "url": "http://a/page",
                "client": client,
                "headers": [["User-Agent", AGENT]],
            }
            print(
                client,
                str(service.explainer.explain(parse_explain_query(**query))["overload"]).split(":")[
                    0
                ],
            )
        count = server.count
        for client in NAMES:
            await crawl(client)
        print("asked again:", server.count - count)
    await origin.stop()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))

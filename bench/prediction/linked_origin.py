"""The origin of the comparison, with additional pages that consist of links and text.

LINKS is a JSON file with the links of each such page. The pages have no latency and do not expire.

Usage: python -m bench.prediction.linked_origin PORT VERSIONS LINKS TEXT_BYTES
"""

from __future__ import annotations

import html
import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import uvloop

from bench.comparison.origin import Origin, main

if TYPE_CHECKING:
    import asyncio

_HEAD: Final = (
    b"HTTP/1.1 200 OK\r\nCache-Control: public, s-maxage=86400\r\n"
    b"Content-Type: text/html; charset=utf-8\r\nContent-Length: %d\r\n\r\n"
)


class LinkedOrigin(Origin):
    """An origin that serves the additional pages on every host."""

    def __init__(self, versions: Path, links: dict[str, list[str]], text_bytes: int) -> None:
        super().__init__(versions, seed=0)
        self._links = links
        self._text = self._site.make_text(text_bytes).decode()

    def serve(self, head: str, transport: asyncio.Transport) -> None:
        """Respond with an additional page, or like the origin of the comparison."""
        links = self._links.get(head.split(" ", 2)[1])
        if links is None:
            super().serve(head, transport)
            return
        anchors = "".join(f'<a href="{html.escape(link)}">More</a> ' for link in links)
        body = f"<!doctype html><html><body>{anchors}{self._text}</body></html>".encode()
        transport.write(_HEAD % len(body) + body)


if __name__ == "__main__":
    port, versions, file, text_bytes = sys.argv[1:]
    origin = LinkedOrigin(Path(versions), json.loads(Path(file).read_text()), int(text_bytes))
    uvloop.run(main(int(port), origin))

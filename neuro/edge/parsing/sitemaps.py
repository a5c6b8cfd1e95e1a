"""Parses a sitemap: XML, an XML index or a list of URLs. `ctl warm` and the worker share this.

Source: https://www.sitemaps.org/protocol.html
"""

from __future__ import annotations

import codecs
import io
from typing import TYPE_CHECKING, Final, NamedTuple
from xml.parsers import expat

if TYPE_CHECKING:
    from collections.abc import Iterator

BYTES_MAX: Final = 50 << 20
"""The protocol's limit for one uncompressed sitemap."""
GZIP_MAGIC: Final = b"\x1f\x8b"
_DEPTH_MAX: Final = 16
_STEP_BYTES: Final = 1 << 20


class Entry(NamedTuple):
    """A page, or another sitemap if the file is an index. `lastmod` may be empty."""

    url: str
    lastmod: str = ""
    is_sitemap: bool = False


def parse_sitemap(data: bytes) -> Iterator[Entry]:
    """Yield the entries of an uncompressed sitemap.

    Raises:
        ValueError: The data is not a sitemap.
    """
    data = data.removeprefix(codecs.BOM_UTF8).lstrip()
    if data.startswith(b"<"):
        return _parse_xml(data)
    lines = (line.decode().strip() for line in io.BytesIO(data))
    return (Entry(line) for line in lines if line and not line.startswith("#"))


def _parse_xml(data: bytes) -> Iterator[Entry]:
    found: list[Entry] = []
    path: list[str] = []  # The names of the open elements.
    fields: dict[str, str] = {}  # Those of the current entry.
    text: list[str] = []  # The pieces of the current element's text.

    def reject(*_: object) -> None:
        raise ValueError("not a sitemap: expected <urlset> or <sitemapindex>, without a DOCTYPE")

    def start(name: str, _: object) -> None:
        path.append(name.rpartition(":")[2])
        text.clear()
        if path[0] not in ("urlset", "sitemapindex") or len(path) > _DEPTH_MAX:
            reject()

    def end(_: str) -> None:
        match path:
            case [_, "url" | "sitemap", "loc" | "lastmod" as name]:
                fields[name] = "".join(text).strip()
            case [root, _]:
                if "loc" in fields:
                    is_sitemap = root != "urlset"
                    found.append(Entry(fields["loc"], fields.get("lastmod", ""), is_sitemap))
                fields.clear()
        path.pop()

    parser = expat.ParserCreate()
    parser.buffer_text = True
    parser.StartDoctypeDeclHandler = reject  # Its entities could expand without bound.
    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = text.append
    for at in range(0, len(data), _STEP_BYTES):
        is_last = at + _STEP_BYTES >= len(data)
        try:
            parser.Parse(data[at : at + _STEP_BYTES], is_last)
        except (expat.ExpatError, LookupError) as error:  # The latter is an unknown encoding.
            raise ValueError(f"expected an XML sitemap or a list of URLs ({error})") from error
        yield from found
        found.clear()

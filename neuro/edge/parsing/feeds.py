"""Finds the feed that a page names, and parses it.

Source: RFC 4287 (Atom); RSS 1.0 and 2.0; HTML Standard section 4.6.7.1.
"""

from __future__ import annotations

from typing import Final, NamedTuple
from urllib.parse import urljoin
from zlib import crc32

from selectolax.lexbor import LexborHTMLParser

from neuro.edge.parsing.sitemaps import read_xml_records

_LINKS: Final = (
    'link[rel~="alternate" i][href]'
    ':is([type="application/rss+xml" i], [type="application/atom+xml" i])'
)


class FeedEntry(NamedTuple):
    """An item of a feed. `date` may be empty."""

    url: str
    date: str
    content_hash: int


def find_feed_urls(url: str, html: bytes) -> list[str]:
    """Return the absolute URLs of the feeds that the page at `url` names. Raises ValueError."""
    tree = LexborHTMLParser(html.decode(errors="replace"), scripting=True)
    return [urljoin(url, (link.attrs["href"] or "").strip()) for link in tree.css(_LINKS)]


def parse_feed(data: bytes) -> list[FeedEntry]:
    """Return the entries of an uncompressed feed. Raises ValueError."""
    entries = []
    for record in read_xml_records(data, ("rss", "RDF", "feed"), ("item", "entry")):
        fields = record.fields
        date = fields.get("updated") or fields.get("pubDate", "")
        if "link" in fields:
            entries.append(FeedEntry(fields["link"], date, crc32(repr(fields).encode())))
    return entries

"""Parses a page as the parser worker does, but in the test's own process."""

from __future__ import annotations

from neuro.parsing.html_references import find_references, parse_markup
from neuro.parsing.references import DOCUMENT_BYTES_MAX, References


def parse_page(url: str, html: bytes, *link_headers: str) -> References:
    return find_references(url, list(link_headers), parse_markup(html[:DOCUMENT_BYTES_MAX]))

"""Parses a page as the parser worker does, but in the test's own process."""

from __future__ import annotations

import asyncio

from neuro.edge.parsing.html_references import find_references, parse_markup
from neuro.edge.parsing.parser import Parser
from neuro.edge.parsing.references import DOCUMENT_BYTES_MAX, References
from tests.support.waiting import DEADLINE_S


def parse_page(url: str, html: bytes, *link_headers: str) -> References:
    return find_references(url, list(link_headers), parse_markup(html[:DOCUMENT_BYTES_MAX]))


async def wait_for_parser(parser: Parser) -> None:
    """Wait until a parser is idle, even if a document arrives just as its queue empties."""
    async with asyncio.timeout(DEADLINE_S):
        while not await parser.wait_until_idle(DEADLINE_S):
            pass

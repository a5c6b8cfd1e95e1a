"""Encodes what a site's sitemap and robots.txt publish.

A page is encoded in 8 bytes, so all listed pages fit, also those that are too many to check.
zig/src/shared/publishing/published_urls.zig reads it.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import msgpack

from neuro.abi import calls
from neuro.abi.encoding import encode
from neuro.abi.records import Publication
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.edge.parsing.sitemap_listing import FileEntries
    from neuro.features.freshness.sitemaps.listed_pages import PageDecoder


class Publisher:
    """Encodes one site's publication, and hashes only the blocks of entries that have changed."""

    def __init__(self, decoder: PageDecoder) -> None:
        self._decoder = decoder
        self._hashes: dict[bytes, bytes] = {}  # By block.
        self._rules = b""
        self._encoded = b""

    async def encode(self, listings: Sequence[FileEntries]) -> bytes:
        """Return the encoded `Publication` for the entries of robots.txt and all sitemap files."""
        blocks = dict.fromkeys(block for each in listings for block in each.blocks)
        rules = b"".join(each.robots_rules for each in listings)
        if self._encoded and rules == self._rules and blocks.keys() == self._hashes.keys():
            return self._encoded
        hashes = {block: self._hashes.get(block) or await self._hash(block) for block in blocks}
        self._hashes = hashes
        self._rules = rules
        listed = b"".join(hashes.values())
        self._encoded = encode(Publication(listed, msgpack.unpackb(rules) if rules else []))
        return self._encoded

    async def _hash(self, block: bytes) -> bytes:
        await asyncio.sleep(0)
        targets = [split_key(page.key).target for page in self._decoder.decode(block)]
        return calls.hash_targets(targets)

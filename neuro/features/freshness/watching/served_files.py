"""The stylesheets, scripts and media that one node has recently fetched or served.

No check requests these. A sweep ends their TTL instead, so that the next request revalidates them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.engine.cache.key import primary_of
from neuro.features.freshness.watching.stored_copies import expire_file

if TYPE_CHECKING:
    from collections.abc import Container, Iterator

    from neuro.native import Slab

SITE_FILES_MAX: Final = 10_000
NODE_FILES_MAX: Final = 100_000
"""A typical key takes 150 bytes."""


class ServedFiles:
    """The cache keys of each site's files, the least recently used first."""

    def __init__(self, slab: Slab) -> None:
        self._slab = slab
        self._by_site: dict[str, dict[bytes, None]] = {}
        self._count = 0

    def add(self, title: str, key: bytes) -> None:
        """Remember a file. At a limit, its site forgets another one."""
        keys = self._by_site.setdefault(title, {})
        self._remove(keys, key)
        keys[key] = None
        self._count += 1
        if len(keys) > SITE_FILES_MAX or self._count > NODE_FILES_MAX:
            self._remove(keys, next(iter(keys)))

    def expire(self, title: str) -> Iterator[None]:
        """End the TTL of a site's files, in steps."""
        keys = self._by_site.get(title, {})
        for key in [*keys]:
            if not expire_file(self._slab, key):
                self._remove(keys, key)
            yield

    def retain_sites(self, titles: Container[str]) -> None:
        """Drop the files of all other sites."""
        for title in [title for title in self._by_site if title not in titles]:
            keys = self._by_site.pop(title)
            self._count -= len(keys)
            keys.clear()

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase the keys with these prefixes."""
        for keys in self._by_site.values():
            for key in [key for key in keys if primary_of(key).startswith(prefixes)]:
                self._remove(keys, key)

    def _remove(self, keys: dict[bytes, None], key: bytes) -> None:
        if key in keys:
            del keys[key]
            self._count -= 1

"""The cache keys that one node has recently fetched or served, by site. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.engine.cache.key import primary_of

if TYPE_CHECKING:
    from collections.abc import Container

NODE_KEYS_MAX: Final = 100_000
"""A typical key takes 150 bytes."""


class ServedKeys:
    """The keys of each site, the least recently used first."""

    def __init__(self, site_keys_max: int) -> None:
        self._site_keys_max = site_keys_max
        self._by_site: dict[str, dict[bytes, None]] = {}
        self._count = 0

    def add(self, title: str, key: bytes) -> None:
        """Remember a key. At a limit, its site forgets another one."""
        self.remove(title, key)
        keys = self._by_site.setdefault(title, {})
        keys[key] = None
        self._count += 1
        if len(keys) > self._site_keys_max or self._count > NODE_KEYS_MAX:
            self.remove(title, next(iter(keys)))

    def remove(self, title: str, key: bytes) -> None:
        """Forget a key, if it is known."""
        if key in self._by_site.get(title, ()):
            del self._by_site[title][key]
            self._count -= 1

    def list_keys(self, title: str) -> list[bytes]:
        """Return the keys of a site."""
        return [*self._by_site.get(title, ())]

    def retain_sites(self, titles: Container[str]) -> None:
        """Drop the keys of all other sites."""
        self._by_site = {title: keys for title, keys in self._by_site.items() if title in titles}
        self._count = sum(map(len, self._by_site.values()))

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase the keys with these prefixes."""
        for title, keys in self._by_site.items():
            for key in [key for key in keys if primary_of(key).startswith(prefixes)]:
                self.remove(title, key)

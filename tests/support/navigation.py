"""Drives the sessions and counts of prediction without a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from neuro import native
from neuro.features.learning.sessions.object_reader import ObjectReader

if TYPE_CHECKING:
    from collections.abc import Iterable

HOST = b"http://site.test"


class KeyHasher:
    """The part of a slab that `ObjectReader.add` needs."""

    def hash(self, key: bytes) -> tuple[int, int]:
        return hash(key) % 2**64, 0


class Visitors:
    """Clients of one site. A path without a dot is an HTML page."""

    def __init__(self, table_bytes: int = 16 << 20, excluded: tuple[str, ...] = ()) -> None:
        self.navigation = native.Navigation(table_bytes)
        self.urls = self.navigation.urls
        self.objects = ObjectReader(KeyHasher(), self.urls, excluded, lambda _: "")  # type: ignore[arg-type]

    def add(self, path: str) -> native.Url:
        return self.objects.add(HOST + path.encode(), is_document="." not in path)

    def link(self, path: str, targets: Iterable[str]) -> None:
        hashes = [KeyHasher().hash(HOST + target.encode())[0] for target in targets]
        self.urls.set_links(self.add(path), hashes)

    def visit(
        self, client: int, paths: Iterable[str], at_s: float = 0, pause_s: float = 1
    ) -> dict[str, float]:
        """Request the paths, and return the prefetch candidates after the last one."""
        found = []
        for step, path in enumerate(paths):
            self.navigation.record(client + 1, self.add(path), at_s + step * pause_s)
            self.navigation.use_predictions(self.navigation.pop_page_views())
            found = self.navigation.prefetch.pop_all()
        return {path_of(each.url): each.p for each in found}

    def predict(self, *history: str) -> native.NextPages:
        pages = self.navigation.predict_pages([self.add(path).key_hash for path in history], True)
        assert pages is not None
        return pages

    def count_next(self, path: str) -> dict[str, int]:
        return {path_of(url): count for url, count, _ in self.urls.list_next_pages(self.add(path))}


def path_of(url: native.Url) -> str:
    return url.key.removeprefix(HOST).decode()


def teach(paths: list[str], clients: int = 20, table_bytes: int = 16 << 20) -> Visitors:
    """Return a site on which each of some clients has requested the paths."""
    site = Visitors(table_bytes)
    for client in range(clients):
        site.visit(client, paths)
    return site

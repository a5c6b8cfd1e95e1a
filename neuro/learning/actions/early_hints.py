"""Learns the preload links of pages, which the engine sends as 103 Early Hints.

The engine passes the start of fetched pages here (zig/src/fetch/learning/early_hints.zig), at a
limited rate and only for anonymous requests. The links of a URL go to all of its clients. If a page
has no TTL or has variants, it may be made for one client. Its links are then published only if
another client's version has them too, and if their targets are in the shared cache.

Source: RFC 8297; RFC 8288.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.cache.key import to_reference, with_scheme
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.engine.http.headers import Headers
from neuro.engine.internal_request_info import is_background_request
from neuro.engine.storage.async_slab_io import is_resident
from neuro.learning.candidates.page_reader import read_start
from neuro.parsing.references import Document

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.learned_values import LearnedValues
    from neuro.engine.queries import Query
    from neuro.learning.actions.fetcher import PrefetchFetcher
    from neuro.native import Slab
    from neuro.parsing.parser import Parser
    from neuro.parsing.references import References

TOPICS: Final = ("page-stored", "page-passed", "page-revalidated")
PAGES_MAX: Final = 4_096
"""Pages with links, evicted in LRU order. They fit into the engine's table of 8 MiB."""
LINKS_MAX: Final = 8
LINK_BYTES_MAX: Final = 240
"""Keeps the links of a page below 2 KiB. The engine omits those that a proxy has no room for."""
SAMPLE_BYTES_MAX: Final = 65_536
"""The start of a page that is parsed, which covers the head with its scripts and styles."""
_HASH_BYTES: Final = 16


class _Page(NamedTuple):
    """The hashes of the links that the last two different clients of a page have received."""

    client: int = 0
    links: tuple[int, ...] = ()
    other_links: tuple[int, ...] = ()


@dataclass(slots=True, eq=False)
class _Sample:
    """What is known about a version of a page before it is parsed."""

    key: bytes
    body_hash: bytes
    client: int | None
    """None for a background request, which may repeat the variant of the last client."""
    is_same_for_all: bool


class EarlyHints:
    """Bounded table of pages, whose links it publishes to the engine."""

    def __init__(
        self,
        slab: Slab,
        fetcher: PrefetchFetcher,
        parser: Parser,
        learned: LearnedValues,
        excluded: tuple[str, ...],
        is_skipped: Callable[[bytes], bool],
    ) -> None:
        """Create the table. `is_skipped` says whether a cached page is not worth parsing yet."""
        self._is_skipped = is_skipped
        self._slab = slab
        self._fetcher = fetcher
        self._parser = parser
        self._learned = learned
        self._excluded = excluded
        self._pages: OrderedDict[bytes, _Page] = OrderedDict()
        self._samples: dict[bytes, list[_Sample]] = {}
        """The samples that the parser has, by key. Removing a page discards them."""

    def receive(self, query: Query) -> None:
        """Parse the page of a message with one of `TOPICS`, and then replace its links."""
        key = query.request.key
        if query.topic == "page-stored" and key not in self._pages and self._is_skipped(key):
            return
        if find_secret(key, self._excluded):
            return
        agent = Headers(query.request.headers).get(b"user-agent") or b""
        if not (self._parser.has_started or agent.startswith(b"Mozilla/")):
            return  # A health check does not start the worker.
        if query.topic != "page-revalidated":
            head, _, start = query.payload[_HASH_BYTES:].partition(b"\r\n\r\n")
            headers = Headers.from_bytes(head + b"\r\n")
            self._learn(
                query,
                query.payload[:_HASH_BYTES],
                headers,
                start,
                has_ttl=query.topic == "page-stored",
            )
        elif (pinned := self._slab.pin(int.from_bytes(query.payload, sys.byteorder))) is not None:
            try:
                if is_resident(pinned, 0, SAMPLE_BYTES_MAX):
                    headers = Headers.from_bytes(pinned.headers)
                    self._learn(
                        query,
                        bytes(_HASH_BYTES),
                        headers,
                        read_start(pinned, SAMPLE_BYTES_MAX),
                        has_ttl=pinned.expires > pinned.born,
                    )
            finally:
                pinned.release()

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Remove the links of all pages whose keys have one of these prefixes."""
        for key in [key for key in (*self._pages, *self._samples) if key.startswith(prefixes)]:
            self._remove(key)

    def _learn(
        self, query: Query, body_hash: bytes, headers: Headers, start: bytes, *, has_ttl: bool
    ) -> None:
        request, key = query.request, query.request.key
        if b"private" in (headers.combined(b"cache-control") or b"").lower():
            self._remove(key)
            return
        # The key has the scheme `http` if both schemes share it.
        url = with_scheme(key, request.scheme).decode("latin-1")
        is_same_for_all = (
            has_ttl
            and all(name.lower() == b"accept-encoding" for name in headers.list_members(b"vary"))
            and not self._fetcher.has_keyed_variants(request.authority)
        )
        client = None if is_background_request(request) else hash(request.client_networks[0])
        sample = _Sample(key, body_hash, client, is_same_for_all)
        self._samples.setdefault(key, []).append(sample)
        document = Document(url, True, headers.get(b"content-encoding"), (), start)
        self._parser.submit(self._fetcher.name_site(key), document, partial(self._publish, sample))

    def _publish(self, sample: _Sample, found: References | None) -> None:
        key = sample.key
        if sample not in self._samples.get(key, ()):
            return
        if found is None:  # The links of a replaced page must not outlive it.
            self._remove(key)
            return
        self._samples[key].remove(sample)
        if not self._samples[key]:
            del self._samples[key]
        links, before = self._make_lines(found.preloads), self._pages.pop(key, _Page())
        client = before.client if sample.client is None else sample.client
        others = before.other_links if before.client == client else before.links
        self._pages[key] = _Page(client, tuple(map(hash, links)), others)
        if len(self._pages) > PAGES_MAX:
            self._remove(next(iter(self._pages)))
        lines = b"".join(
            line
            for line, target in links.items()
            if sample.is_same_for_all or (hash(line) in others and self._is_cached(target))
        )
        self._learned.set_preload_links(key, sample.body_hash, lines)

    def _make_lines(self, preloads: list[tuple[str, str]]) -> dict[bytes, str]:
        """Return the header lines for a page, each with the URL that it names."""
        links = {}
        for target, parameters in preloads:
            line = f"Link: <{to_reference(target)}>; {parameters}\r\n".encode("ascii")
            if len(line) <= LINK_BYTES_MAX and not find_secret(target.encode(), self._excluded):
                links[line] = target
                if len(links) == LINKS_MAX:
                    break
        return links

    def _is_cached(self, url: str) -> bool:
        pinned = self._slab.acquire(self._fetcher.normalize(url).encode("latin-1"), touch=False)
        if pinned is not None:
            pinned.release()
        return pinned is not None

    def _remove(self, key: bytes) -> None:
        self._pages.pop(key, None)
        self._samples.pop(key, None)
        self._learned.set_preload_links(key, b"", b"")

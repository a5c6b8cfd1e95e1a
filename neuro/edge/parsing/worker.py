"""The parser worker: a sandboxed process that finds the references of one document at a time.

A job has a document's other fields as its header, and the body. The result is the CPU time in
seconds and the `References`, in MessagePack. The URL in a job has no query, which affects no
reference, so that copies of a page share a result. In a chain, "" stands for the document itself.

The header of any other task is a map with its name and arguments. Its result also starts with the
CPU time.
"""

from __future__ import annotations

import encodings.idna
import encodings.punycode  # noqa: F401  (like `unicodedata`)
import hashlib
import signal
import sys
import time
import unicodedata  # noqa: F401  (urllib imports it on demand, which the sandbox would prevent)
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

import msgpack

from neuro.edge.parsing.content_decoding import decode_start
from neuro.edge.parsing.html_references import Markup, find_references, parse_markup
from neuro.edge.parsing.manifests import read_manifest
from neuro.edge.parsing.page_regions import compare_pages
from neuro.edge.parsing.page_tokens import find_difference, find_tokens
from neuro.edge.parsing.references import CPU_S_MAX, DOCUMENT_BYTES_MAX, TASK_CPU_S_MAX, References
from neuro.edge.parsing.sitemap_listing import (
    list_feed,
    list_feed_links,
    list_links,
    list_robots,
    list_sitemap,
)
from neuro.util.worker_jobs import serve_jobs

if TYPE_CHECKING:
    from collections.abc import Callable

MEMORY_BYTES_MAX: Final = 256 << 20
RECENT_MAX: Final = 64
"""Bodies and results that are remembered. Those of a typical page take 20 KiB."""
_TASKS: Final[dict[str, Callable[..., object]]] = {
    "robots": list_robots,
    "sitemap": list_sitemap,
    "feed-links": list_feed_links,
    "feed": list_feed,
    "links": list_links,
    "tokens": find_tokens,
    "difference": find_difference,
    "compare": compare_pages,
}


@dataclass(unsafe_hash=True)
class _Body:
    """A decoded body, identified by its digest. As a cache key, it does not keep the text."""

    digest: bytes
    text: bytes = field(compare=False)


@lru_cache(RECENT_MAX)
def _parse_markup(body: _Body) -> Markup:
    return parse_markup(body.text)


@lru_cache(RECENT_MAX)
def _read_page(url: str, link_headers: tuple[bytes, ...], body: _Body) -> References:
    values = [value.decode("latin-1") for value in link_headers]
    return find_references(url, values, _parse_markup(body))


@lru_cache(RECENT_MAX)
def _read_manifest(url: str, body: _Body) -> References:
    def blank_own_url(chain: list[str]) -> list[str]:
        return ["" if each == url else each for each in chain]

    chains = [blank_own_url(chain) for chain in read_manifest(url, body.text)]
    return References(links=[], subresources=[], chains=chains)


def _run_task(data: bytes, name: str, arguments: Any) -> bytes:
    started_s = time.process_time()
    signal.setitimer(signal.ITIMER_PROF, TASK_CPU_S_MAX[name])
    try:
        value = _TASKS[name](data, *arguments)
    except ValueError as error:
        value = str(error)  # Unlike a rejected job, this reports the CPU time.
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    result: bytes = msgpack.packb((time.process_time() - started_s, value))
    return result


def run_job(header: bytes, data: bytes) -> bytes:
    """Parse one document, or run one task. The kernel ends the process at the CPU time limit."""
    fields = msgpack.unpackb(header, use_list=False)
    if isinstance(fields, dict):
        return _run_task(data, **fields)
    return _parse_document(data, fields)


def _parse_document(data: bytes, fields: Any) -> bytes:
    started_s = time.process_time()
    signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX)
    url, is_html, coding, link_headers = fields
    text = decode_start(data, coding, DOCUMENT_BYTES_MAX)
    body = _Body(hashlib.blake2b(text).digest(), text)
    try:
        found = _read_page(url, link_headers, body) if is_html else _read_manifest(url, body)
    finally:
        body.text = b""
        signal.setitimer(signal.ITIMER_PROF, 0)
    result: bytes = msgpack.packb((time.process_time() - started_s, *found))
    return result


def main() -> int:
    """Parse documents until standard input ends, and return the exit code."""
    return serve_jobs(lambda: run_job, MEMORY_BYTES_MAX)


if __name__ == "__main__":
    sys.exit(main())

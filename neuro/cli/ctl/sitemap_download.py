"""Downloads the sitemaps of `ctl warm`, which `neuro.edge.parsing.sitemaps` unpacks and parses.

The command downloads sitemaps itself, so that a node contacts only its configured origins.
"""

from __future__ import annotations

import http.client
import sys
import urllib.request
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import neuro
from neuro.edge.parsing.sitemaps import BYTES_MAX, parse_sitemap, unpack_file
from neuro.errors import NeuroCacheError
from neuro.util.url_encoding import HTTP_URL, encode_url

SITEMAPS_MAX: Final = 1_000
URLS_MAX: Final = 1_000_000
"""URLs of a sitemap and all that it lists. At 50 per second, warming them takes over 5 hours."""
_TIMEOUT_S: Final = 60


class SitemapInvalid(NeuroCacheError):
    """A sitemap cannot be read, is malformed, or exceeds a limit."""

    code = "sitemap_invalid"


def read_sitemap(source: str) -> list[str]:
    """Return the URLs of a sitemap and of those that it lists, in order.

    Args:
        source: An HTTP or HTTPS URL, a file name, or `-` for stdin.

    Raises:
        SitemapInvalid: One of the sitemaps is unusable.
    """
    sources, urls = [source], list[str]()
    for current in sources:  # The list grows.
        try:
            location, data = _load(current)
            for url, _, is_sitemap in parse_sitemap(data):
                if not is_sitemap:
                    urls.append(url)
                else:
                    _check_child(location, url)
                    if url not in sources:
                        sources.append(url)
                if len(sources) > SITEMAPS_MAX:
                    raise ValueError(f"more than {SITEMAPS_MAX:,} sitemaps")
                if len(urls) > URLS_MAX:
                    raise ValueError(f"more than {URLS_MAX:,} URLs")
        except (OSError, ValueError, http.client.HTTPException) as error:
            reason = getattr(error, "strerror", None) or error
            raise SitemapInvalid(f"cannot read `{current[:200]}`: {reason}") from error
    return urls


def _check_child(index: str, child: str) -> None:
    """Reject an entry of a sitemap index that names a local file or another host."""
    hosts = {urlsplit(encode_url(url)).hostname for url in (index, child) if HTTP_URL.match(url)}
    if not HTTP_URL.match(child) or len(hosts) > 1:
        raise ValueError(f"it lists `{child[:200]}`, which is not an HTTP URL on the same host")


def _load(source: str) -> tuple[str, bytes]:
    """Return the location of a sitemap after redirects, and its uncompressed content."""
    if source == "-":
        data = sys.stdin.buffer.read(BYTES_MAX + 1)
    elif HTTP_URL.match(source):
        headers = {"User-Agent": f"neurocache/{neuro.__version__} (bot)"}
        request = urllib.request.Request(encode_url(source), headers=headers)  # noqa: S310
        with urllib.request.urlopen(request, timeout=_TIMEOUT_S) as response:  # noqa: S310
            source, data = response.url, response.read(BYTES_MAX + 1)
    else:
        with Path(source).open("rb") as file:
            data = file.read(BYTES_MAX + 1)
    return source, unpack_file(data)

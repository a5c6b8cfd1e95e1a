"""The columns of the configuration benchmark: kinds of requests, with a browser's headers."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

_COOKIES: Final = (
    "_ga=GA1.1.1408224716.1766740000; _ga_X1Y2Z3=GS2.1.s1766740000$o1$g1$t1766740100$j60$l0$h0; "
    "_fbp=fb.1.1766740000123.482915736; _gcl_au=1.1.77120934.1766740000; cookieconsent_status=allow"
)
BROWSER_HEADERS: Final = {
    "Connection": "keep-alive",
    "sec-ch-ua": '"Chromium";v="140", "Not_A Brand";v="24"',
    "sec-ch-ua-mobile": "?0",
    "sec-ch-ua-platform": '"Linux"',
    "Upgrade-Insecure-Requests": "1",
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) "
    "Chrome/140.0.0.0 Safari/537.36",
    "Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,"
    "image/apng,*/*;q=0.8,application/signed-exchange;v=b3;q=0.7",
    "Sec-Fetch-Site": "same-origin",
    "Sec-Fetch-Mode": "navigate",
    "Sec-Fetch-User": "?1",
    "Sec-Fetch-Dest": "document",
    "Referer": "https://www.example.org/",
    "Accept-Encoding": "gzip, deflate, br, zstd",
    "Accept-Language": "en-US,en;q=0.9",
    "Cookie": _COOKIES,
}
_RANGE: Final = {"Range": "bytes=1200000-1216383"}
_SESSION: Final = {"Cookie": f"{_COOKIES}; sessionid=k2m9x7q1w8e5r3t6y4u0i2o9p7a5s3d1"}


@dataclass(frozen=True)
class Column:
    """A kind of request.

    Attributes:
        segment: The path segment that selects the origin's response.
        urls: Number of URLs that are requested beforehand and then repeated. With 0, each request
            has a new URL.
        count_max: Maximum number of requests in one run, if each has a new URL.
        headers: Headers of the measured requests; an empty value removes the header.
        first_headers: Headers of the requests that fill the cache.
        prefix: Replaces the path prefix of the row.
        is_stale: Whether each new URL is cached beforehand and has expired.
        is_plain: Whether the request uses HTTP even if the row uses HTTPS.
        owner: In a cluster, the node that owns the keys. Requests go to node 1.
        is_at_owner: Whether each new URL is cached on its owner beforehand.
        body_bytes: If not 0, the request is a PUT with a body of this size.
    """

    name: str
    segment: str = "page"
    status: int = 200
    urls: int = 0
    count_max: int = 2_000
    connections: int = 16
    headers: dict[str, str] = field(default_factory=dict)
    first_headers: dict[str, str] = field(default_factory=dict)
    prefix: str | None = None
    is_stale: bool = False
    is_plain: bool = False
    owner: int = 0
    is_at_owner: bool = False
    body_bytes: int = 0


def make_synthetic(status: int, *, prefix: str | None = None, **headers: str) -> Column:
    """Return the column for a synthetic response. In header names, `_` stands for `-`."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    name = "redirect" if status < 400 else str(status)
    return Column(name, status=status, urls=8, headers=headers, prefix=prefix)


HIT: Final = Column("hit", urls=20)
NEW: Final = Column("new")
SET_COOKIE: Final = Column("set-cookie", "cart")
CACHED: Final = (
    HIT,
    Column("304", status=304, urls=8),
    # Video players start with an open range, so a node caches the file in slices.
    Column("range", "big", 206, urls=2, headers=_RANGE, first_headers={"Range": "bytes=0-"}),
    Column("404", "gone", 404, urls=8),
)
COMMON: Final = (
    *CACHED,
    Column("stale", "swr", count_max=1_000, is_stale=True),
    SET_COOKIE,
    Column("logged-in", "account", headers=_SESSION),
    NEW,
    Column("new-2MB", "big", count_max=20, connections=4),
)
"""The columns of most rows."""
EXTRA: Final = (
    Column("unknown-host", status=404, urls=8, headers={"Host": "scanner.invalid"}),
    Column("hit-300kB", "photo", urls=4, connections=4),
    Column("hit-2MB", "big", urls=4, connections=4),
    Column("range-of-whole", "big", 206, urls=2, headers=_RANGE),
    Column("new-300kB", "photo", count_max=100, connections=4),
    Column("new-tagged", "tagged"),
    Column("new-via", headers={"Via": "1.1 google"}),
)
"""Columns that are measured only without rules."""
CLUSTER: Final = (
    HIT,
    Column("new-here", count_max=1_000, owner=1),
    Column("new-at-peer", count_max=1_000, owner=2),
    Column("peer-hit", count_max=500, owner=2, is_at_owner=True),
    Column("set-cookie-at-peer", "cart", count_max=1_000, owner=2),
)
PUT: Final = Column("put-4kB", status=201, body_bytes=4_096)
WITHOUT_ORIGIN: Final = (
    *(column.name for column in CACHED),
    "401",
    "403",
    "429",
    "redirect",
    "unknown-host",
)
"""Names of the columns that a cache serves without a request to the origin."""

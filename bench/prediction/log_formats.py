"""Loads access logs as traces with client, URL, time and size for each request.

The public traces are not in this repository because of their licenses; `--traces DIR` names their
directory. Only GET requests with status 200 or 304 are used. Session logs without timestamps get
one request per second and one day between sessions.
"""

from __future__ import annotations

import gzip
import random
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from itertools import accumulate, groupby, pairwise
from pathlib import Path
from typing import NamedTuple

from neuro.features.learning.sessions.access_log_parser import AccessLogReader

_CACHEABLE = {"200", "304"}
_EPA_LINE = re.compile(r'^(.*?)\s*\[(\d+):(\d+):(\d+):(\d+)\] "(.*)" (\d{3}) (\S+)$')
_PART = re.compile(
    r"\.(gif|jpe?g|png|webp|avif|svg|xbm|ico|css|js|mjs|woff2?|ttf|wav|au|mp[34g]|mpe?g)$",
    re.IGNORECASE,
)
_CRAN_SYSTEMS = {"mingw": "win", "darwin": "mac"}
_DAY_S = 86_400


class Request(NamedTuple):
    """One request from an access log."""

    at_s: int
    client: str
    url: str
    size_bytes: int
    is_page: bool


def is_page(url: str) -> bool:
    """Whether the URL looks like an HTML document rather than a subresource."""
    return _PART.search(url.partition("?")[0]) is None


def _lines(path: Path) -> Iterator[str]:
    with gzip.open(path, "rt", encoding="latin-1") as file:
        yield from file


def _bytes_of(text: str) -> int:
    return int(text) if text.isdigit() else 0


def _nasa(day: str, folder: Path) -> Iterator[Request]:
    rows = _lines(folder / "nasa-http-1995" / f"nasa_{day}.tsv.gz")
    next(rows)
    for row in rows:
        host, _, time, method, url, status, size = row.rstrip("\n").split("\t")[:7]
        if method == "GET" and status in _CACHEABLE:
            yield Request(int(time), host, url, _bytes_of(size), is_page(url))


def _epa(folder: Path) -> Iterator[Request]:
    for line in _lines(folder / "epa-http-1995" / "epa-http-first12h.txt.gz"):
        match = _EPA_LINE.match(line.rstrip("\n"))
        if match is None:
            continue
        host, day, hour, minute, second, request, status, size = match.groups()
        words = request.split()
        if len(words) > 1 and words[0] == "GET" and status in _CACHEABLE:
            clock = ((int(day) * 24 + int(hour)) * 60 + int(minute)) * 60 + int(second)
            yield Request(clock, host, words[1], _bytes_of(size), is_page(words[1]))


def _cran(folder: Path) -> Iterator[Request]:
    rows = _lines(folder / "cran-cdn-2012" / "rstudio-cran-logs.csv.gz")
    next(rows)
    for row in rows:
        fields = row.rstrip("\n").replace('"', "").split(",")
        date, time, size, _, _, system, package, version, _, client = fields[:10]
        kind = next((k for s, k in _CRAN_SYSTEMS.items() if system.startswith(s)), "src")
        moment = datetime.fromisoformat(f"{date}T{time}").replace(tzinfo=UTC)
        url = f"/{kind}/{package}_{version}"
        # Client IDs are valid for one day. Packages are neither documents nor subresources.
        yield Request(int(moment.timestamp()), f"{date}#{client}", url, _bytes_of(size), False)


def _worldcup(folder: Path) -> Iterator[Request]:
    for session, line in enumerate(_lines(folder / "worldcup98-fifa" / "FIFA.dat.gz")):
        for step, page in enumerate(line.split()):
            yield Request(session * _DAY_S + step, str(session), f"/{page}", 1, False)


def _youtube(folder: Path) -> Iterator[Request]:
    """Read a campus YouTube trace, with uniform sizes. It is almost unpredictable."""
    for line in _lines(folder / "youtube-umass-2008" / "youtube.parsed.012908.S1.dat.gz"):
        time, _, client, _, video = line.split()[:5]
        yield Request(int(float(time)), client, f"/{video}", 1, False)


def read_log(path: Path) -> Iterator[Request]:
    """Read a Common, Combined or JSON access log, optionally compressed. A 304 has size 0."""
    with path.open("rb") as file:
        for r in AccessLogReader(file):
            if r.method == "GET" and str(r.status) in _CACHEABLE:
                size_bytes = r.size_bytes * (r.status == HTTPStatus.OK)
                yield Request(int(r.time_s), r.client, r.url, size_bytes, is_page(r.url))


def _wordpress(folder: Path) -> Iterator[Request]:
    return read_log(folder / "wordpress-2016" / "access.log.gz")


def _semicomplete(folder: Path) -> Iterator[Request]:
    """Read a blog's log whose order is true, but whose minutes and seconds are scrambled.

    Each hour's requests are spread over that hour. Subresources follow their client's previous
    request after 0.3 s.
    """
    requests = read_log(folder / "semicomplete-2015" / "access.log.gz")
    for hour, group in groupby(requests, key=lambda request: request.at_s // 3_600):
        rows = list(group)
        follows = [False, *(b.client == a.client and not b.is_page for a, b in pairwise(rows))]
        pause_s = (3_599 - 0.3 * sum(follows)) / follows.count(False)
        offsets_s = accumulate(0.3 if each else pause_s for each in follows)
        for row, offset_s in zip(rows, offsets_s, strict=True):
            yield row._replace(at_s=hour * 3_600 + int(offset_s))


class _Source(NamedTuple):
    read: Callable[[Path], Iterator[Request]]
    has_clock: bool


SOURCES = {
    "nasa": _Source(partial(_nasa, "19950701"), has_clock=True),
    "nasa-august": _Source(partial(_nasa, "19950801"), has_clock=True),
    "semicomplete": _Source(_semicomplete, has_clock=True),
    "wordpress-2016": _Source(_wordpress, has_clock=True),
    "epa": _Source(_epa, has_clock=True),
    "cran": _Source(_cran, has_clock=True),
    "youtube": _Source(_youtube, has_clock=True),
    "worldcup98": _Source(_worldcup, has_clock=False),
}


def generated(visits: int = 250, seed: int = 1) -> list[Request]:
    """Generate a synthetic trace for a site of 60 pages with subresources.

    From each page, most clients continue to one of three others. Half of the subresources are
    shared by all pages.
    """
    rng = random.Random(seed)
    pages = [f"/{rng.choice('abc')}/page{number}.html" for number in range(60)]
    ways = {page: rng.sample(pages, 3) for page in pages}
    requests = []
    for visit in range(visits):
        at_s = rng.randrange(6 * 3_600)
        page = pages[min(int(rng.paretovariate(0.8)) - 1, len(pages) - 1)]
        had: set[str] = set()
        for _ in range(rng.randint(1, 8)):
            parts = [f"/shared{number}.css" for number in range(2)] + [
                f"{page}.{n}.png" for n in (1, 2)
            ]
            for url in [page, *(part for part in parts if part not in had)]:
                had.add(url)
                size_bytes = 2_000 + 500 * (len(url) % 7)
                requests.append(Request(at_s, str(visit), url, size_bytes, is_page(url)))
                at_s += rng.random() < 0.3
            at_s += rng.randint(5, 90)
            page = rng.choices([*ways[page], rng.choice(pages)], [6, 3, 1, 1])[0]
    return sorted(requests, key=lambda request: request.at_s)

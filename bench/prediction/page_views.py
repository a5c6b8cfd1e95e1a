"""Extracts the page views of browsers from a combined access log or the NASA trace (TSV)."""

from __future__ import annotations

import csv
import gzip
import re
from datetime import datetime
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.simulation.log_clients import SCANNER, looks_like_html

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

GAP_S: Final = 1_800
_LINE: Final = re.compile(
    r'(\S+) \S+ \S+ \[([^]]+)\] "GET (\S+) [^"]*" (?:200|304) \S+ "([^"]*)" "(Mozilla[^"]*)"'
)
_BOT: Final = re.compile(r"bot|crawl|spider|slurp|http|feed", re.IGNORECASE)


class LogLine(NamedTuple):
    """A successful GET request of a browser."""

    client: str
    at_s: float
    url: str
    is_from_site: bool = True


class PageView(NamedTuple):
    """A page that a client has viewed, and the number of its session."""

    session: int
    client: str
    at_s: float
    url: str


def find_page_views(lines: Iterable[LogLine]) -> list[PageView]:
    """Return the page views among a log's requests.

    A view continues a session if it follows within `GAP_S`, and has an internal referrer if the log
    records them. Reloads are dropped, and so are views in the same second, which are not clicks.
    """
    views: list[PageView] = []
    latest: dict[str, PageView] = {}
    for client, at_s, url, is_from_site in lines:
        if not looks_like_html(url):
            continue
        session = len(views)
        if (last := latest.get(client)) is not None and at_s - last.at_s <= GAP_S:
            if at_s <= last.at_s or url == last.url:
                continue
            session = last.session if is_from_site else session
        latest[client] = PageView(session, client, at_s, url)
        views.append(latest[client])
    return views


def read_page_views(file: Path) -> list[PageView]:
    """Return the page views in a log file."""
    with (gzip.open if file.suffix == ".gz" else open)(file, "rt", encoding="latin-1") as lines:
        return find_page_views(
            _read_tsv(lines) if ".tsv" in file.suffixes else _read_combined(lines)
        )


def _read_combined(lines: Iterable[str]) -> list[LogLine]:
    """Return the requests of the clients that load stylesheets or scripts and are not bots."""
    rows = [found.groups() for line in lines if (found := _LINE.match(line))]
    assets = [row for row in rows if ".css" in row[2] or ".js" in row[2]]
    hosts = {_host_of(row[3]) for row in assets if ".css" in row[2]} - {""}
    browsers = {row[0] + row[4] for row in assets if not _BOT.search(row[4])}
    browsers -= {row[0] + row[4] for row in rows if SCANNER.search(row[2])}
    return [
        LogLine(
            address + agent,
            datetime.strptime(time, "%d/%b/%Y:%H:%M:%S %z").timestamp(),
            url,
            _host_of(referrer) in hosts,
        )
        for address, time, url, referrer, agent in rows
        if address + agent in browsers
    ]


def _read_tsv(lines: Iterable[str]) -> list[LogLine]:
    return [
        LogLine(row["host"], int(row["time"]), row["url"])
        for row in csv.DictReader(lines, delimiter="\t", quoting=csv.QUOTE_NONE)
        if row["method"] == "GET" and row["response"] in ("200", "304")
    ]


def _host_of(url: str) -> str:
    return (url + "//").split("/")[2]

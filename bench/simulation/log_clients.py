"""Finds the people, their page views and the editors' write requests in an access log.

Many bots send a browser's `User-Agent`, but few of them load stylesheets or scripts.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.features.learning.sessions.access_log_parser import is_bot

if TYPE_CHECKING:
    from neuro.features.learning.sessions.access_log_parser import AccessRecord

_PAGE: Final = re.compile(r"(/[^./]*|\.x?html?|\.php)$")
_NOT_A_VIEW: Final = re.compile(r"wp-admin|wp-login|wp-json|/feed|cgi-bin|xmlrpc|relatedposts=")
"""Jetpack's script requests `?relatedposts=1` after a post."""
SCANNER: Final = re.compile(r"/robots\.txt|th1s_1s_a_4o4|document\.location")
"""URLs that reveal a crawler with the `User-Agent` of a browser."""


def looks_like_html(url: str) -> bool:
    """Whether a URL is probably a public page that people read, and not a feed or a download."""
    return bool(_PAGE.search(url.partition("?")[0])) and not _NOT_A_VIEW.search(url)


def is_probably_listed(url: str) -> bool:
    """Whether a sitemap would list a URL."""
    return "?" not in url and looks_like_html(url)


class LogClients:
    """What the records of a log reveal about its clients."""

    def __init__(self) -> None:
        self.edits_s: list[float] = []
        """The times at which a form of WordPress's administration was saved."""
        self.visitors = set[str]()
        """The addresses that a node would not take for bots."""
        self._browsers, self._scanners = set[tuple[str, str]](), set[tuple[str, str]]()

    def record(self, record: AccessRecord) -> None:
        """Learn from a request of any kind."""
        client, url = (record.client, record.agent), record.url
        if record.method == "POST":
            if record.status == HTTPStatus.FOUND and url.startswith("/wp-admin/"):
                self.edits_s.append(record.time_s)
        elif record.status in (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED) and not is_bot(record.agent):
            self.visitors.add(record.client)
            if SCANNER.search(url):
                self._scanners.add(client)
            elif record.agent.startswith("Mozilla") and (".css" in url or ".js" in url):
                self._browsers.add(client)

    def find_people(self) -> set[str]:
        """Return the addresses of browsers, or all `visitors` if the log cannot show them."""
        return {address for address, _ in self._browsers - self._scanners} or self.visitors

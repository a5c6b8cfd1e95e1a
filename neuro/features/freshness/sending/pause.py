"""A circuit breaker that pauses one site's background requests while its origin fails, is
overloaded or has banned the node. This module does no I/O and has no clock.

Each site has its own pause, because a response is evidence only about its virtual host. For
example, a staging site with a password says nothing about the public site on the same web server.
If the whole server fails, each of its sites finds that out separately.

A *rejection* is a status such as 403, which may mean that one page is private or that the node is
banned. It causes no pause by itself. The caller requests other pages, and calls `record_ban` if
they are rejected too.
"""

from __future__ import annotations

from http import HTTPStatus
from math import inf
from typing import Final

from neuro.util.bounded_table import BoundedTable

FAILED_URLS_MIN: Final = 2
"""The number of different URLs that must fail in a row before a site's background requests are
paused. A single failing URL may be a problem of that page only.
"""
LONE_FAILURES_MAX: Final = 256
"""The most URLs that are remembered as having failed while the site's other URLs worked. Further
failures of such a URL do not count toward pausing the site's background requests.
"""
PAUSE_S_MIN: Final = 10.0
PAUSE_S_MAX: Final = 300.0
"""The longest pause of a site's background requests to a failing origin, unless `Retry-After`
demands more. The pause doubles up to this while the requests after it fail too.
"""
RETRY_AFTER_S_MAX: Final = 3_600
BUSY_STATUSES: Final = (0, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
_OTHER_CLIENT_ERRORS: Final = (
    HTTPStatus.NOT_FOUND,
    HTTPStatus.REQUEST_TIMEOUT,
    HTTPStatus.GONE,
    HTTPStatus.TOO_MANY_REQUESTS,
)


def is_failure(status: int) -> bool:
    """Whether an origin request has failed: its status is 5xx, or is 0 because there was no
    response.
    """
    return not status or status >= HTTPStatus.INTERNAL_SERVER_ERROR


def is_rejection(status: int) -> bool:
    """Whether an HTTP status may mean that the origin denies this client access. That is any 4xx
    except 404, 408, 410 and 429. Mirrors zig/src/http/classification.zig.
    """
    is_client_error = HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR
    return is_client_error and status not in _OTHER_CLIENT_ERRORS


class Pause:
    """A circuit breaker for one site's background requests. It pauses them, with exponential
    backoff, while the origin fails or has banned this node.
    """

    def __init__(self) -> None:
        self.paused_until_s = -inf
        self.failed_status: int | None = None
        """The HTTP status that has caused the last pause of background requests, or 0 if the origin
        did not respond. It becomes None again once a request succeeds.
        """
        self._first_failed_s = -inf
        self._failed_s = -inf
        self._pause_s = 0.0
        self._failed_keys: set[bytes] = set()  # The URLs that failed since the last success.
        self._lone_failures: BoundedTable[bytes, None] = BoundedTable(LONE_FAILURES_MAX)

    def find_remaining_s(self, now_s: float) -> float:
        """Return the seconds until the site's background requests may resume, or 0 if they are not
        paused.
        """
        return max(0.0, self.paused_until_s - now_s)

    @property
    def is_banned(self) -> bool:
        """Whether the origin has rejected this node's background requests with a status such as
        403, and none has succeeded since.
        """
        return is_rejection(self.failed_status or 0)

    def record_response(self, key: bytes, status: int, retry_after_s: int, now_s: float) -> None:
        """Record the response to a background request, and pause the site's further ones after
        status 429 or after several different URLs have failed in a row. `status` is 0 if there was
        no response.
        """
        if status == HTTPStatus.TOO_MANY_REQUESTS:
            self._pause(status, retry_after_s, now_s)
        elif is_failure(status):
            self._record_failure(key, status, retry_after_s, now_s)
        elif not is_rejection(status):
            self._record_success(key, now_s)

    def _record_failure(self, key: bytes, status: int, retry_after_s: int, now_s: float) -> None:
        if key not in self._lone_failures:
            self._failed_keys.add(key)
        if len(self._failed_keys) >= FAILED_URLS_MIN and now_s >= self.paused_until_s:
            # Only these two pages may be down, so the first pause ignores `Retry-After`.
            self._pause(status, retry_after_s if self._pause_s else 0, now_s)

    def _record_success(self, key: bytes, now_s: float) -> None:
        for failed in self._failed_keys:
            self._lone_failures[failed] = None
        self._failed_keys.clear()
        self._lone_failures.pop(key, None)
        if now_s >= self.paused_until_s:  # Otherwise, the request was sent before the pause.
            self._pause_s = 0.0
            self.failed_status = None

    def record_ban(self, status: int, retry_after_s: int, now_s: float) -> None:
        """Pause the site's background requests, because the origin has rejected several pages in a
        row with a status such as 403, and so seems to have banned this node.
        """
        self._pause(status, retry_after_s, now_s)

    def _pause(self, status: int, retry_after_s: int, now_s: float) -> None:
        if not self._pause_s:
            self._first_failed_s = now_s
        if now_s >= self.paused_until_s:
            # A hint causes an early retry, whose failure doubles the pause too. The pause must
            # still not grow much longer than the outage has lasted so far.
            doubled_s = min(2 * self._pause_s, PAUSE_S_MIN + now_s - self._first_failed_s)
            self._pause_s = min(PAUSE_S_MAX, max(PAUSE_S_MIN, doubled_s))
        pause_s = max(self._pause_s, min(retry_after_s, RETRY_AFTER_S_MAX))
        self.paused_until_s = max(self.paused_until_s, now_s + pause_s)
        self.failed_status = status
        self._failed_s = now_s

    def record_hint(self) -> None:
        """Shorten the pause of the site's background requests after an editor's save, because the
        editor may have ended the origin's maintenance mode.
        """
        self.paused_until_s = min(self.paused_until_s, self._failed_s + PAUSE_S_MIN)

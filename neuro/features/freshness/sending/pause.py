"""The pause of one site's background requests to an origin. It does no I/O and has no clock.

Each site has its own pause, because a response is evidence only about its virtual host. For
example, a staging site with a password says nothing about the public site on the same web server.
If the whole server fails, each of its sites finds that out separately.

A *rejection* is a status such as 403, which may concern a private page or the node itself. It
proves nothing until the watcher has requested other pages, and has called `record_ban` if they fail
too.
"""

from __future__ import annotations

from http import HTTPStatus
from math import inf
from typing import Final

from neuro.util.bounded_table import BoundedTable

FAILED_URLS_MIN: Final = 2
"""Different URLs that must fail in a row before a pause. One may concern only its page."""
LONE_FAILURES_MAX: Final = 256
"""The most URLs that are remembered to fail while other URLs work. Their failures do not count
toward a pause.
"""
PAUSE_S_MIN: Final = 10.0
PAUSE_S_MAX: Final = 300.0
"""A pause doubles up to this while the requests after it fail too."""
RETRY_AFTER_S_MAX: Final = 3_600
BUSY_STATUSES: Final = (0, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
_OTHER_CLIENT_ERRORS: Final = (
    HTTPStatus.NOT_FOUND,
    HTTPStatus.REQUEST_TIMEOUT,
    HTTPStatus.GONE,
    HTTPStatus.TOO_MANY_REQUESTS,
)


def is_failure(status: int) -> bool:
    """Whether a status is a server error, or stands for no response."""
    return not status or status >= HTTPStatus.INTERNAL_SERVER_ERROR


def is_rejection(status: int) -> bool:
    """Whether a status may reject the client. Mirrors zig/src/http/classification.zig."""
    is_client_error = HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR
    return is_client_error and status not in _OTHER_CLIENT_ERRORS


class Pause:
    """Whether an origin fails or refuses a site's background requests, and when to try again."""

    def __init__(self) -> None:
        self.paused_until_s = -inf
        self.failed_status: int | None = None
        """The status that has started the last pause, until a request succeeds. 0: no response."""
        self._first_failed_s = -inf
        self._failed_s = -inf
        self._pause_s = 0.0
        self._failed_keys: set[bytes] = set()  # Since the last success.
        self._lone_failures: BoundedTable[bytes, None] = BoundedTable(LONE_FAILURES_MAX)

    def find_remaining_s(self, now_s: float) -> float:
        """Return the rest of the pause, or 0."""
        return max(0.0, self.paused_until_s - now_s)

    @property
    def is_banned(self) -> bool:
        """Whether the origin has refused the node, and no request has succeeded since."""
        return is_rejection(self.failed_status or 0)

    def record_response(self, key: bytes, status: int, retry_after_s: int, now_s: float) -> None:
        """Start a pause if the origin is in trouble. `status` is 0 if there was no response."""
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
            # Two pages may be in maintenance, so the first pause is short.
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
        """Start a pause, because the origin has refused several pages in a row."""
        self._pause(status, retry_after_s, now_s)

    def _pause(self, status: int, retry_after_s: int, now_s: float) -> None:
        if not self._pause_s:
            self._first_failed_s = now_s
        if now_s >= self.paused_until_s:
            # Hints cause earlier retries, which must not make the pause longer than the fault.
            doubled_s = min(2 * self._pause_s, PAUSE_S_MIN + now_s - self._first_failed_s)
            self._pause_s = min(PAUSE_S_MAX, max(PAUSE_S_MIN, doubled_s))
        pause_s = max(self._pause_s, min(retry_after_s, RETRY_AFTER_S_MAX))
        self.paused_until_s = max(self.paused_until_s, now_s + pause_s)
        self.failed_status = status
        self._failed_s = now_s

    def record_hint(self) -> None:
        """Shorten the pause, because an editor may have ended the origin's maintenance mode."""
        self.paused_until_s = min(self.paused_until_s, self._failed_s + PAUSE_S_MIN)

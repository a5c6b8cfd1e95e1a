"""Minimal blocking HTTP client for nodes on loopback.

Each request uses a new connection, and failed requests are not retried.
"""

from __future__ import annotations

import http.client
import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.demo.origin import STATS_PATH
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.server.reports.schemas import Status

HOST: Final = "127.0.0.1"
TIMEOUT_S: Final = scale_deadline(10.0)
STATUS_TIMEOUT_S: Final = scale_deadline(2.0)
HIT_TRIES: Final = 3
"""Requests needed to see a hit: one more than a node needs to cache a peer's copy."""


@dataclass(frozen=True)
class Response:
    """A complete HTTP response. Header names are lowercase."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def is_hit(self) -> bool:
        """Whether the Cache-Status header reports a cache hit."""
        return "; hit" in self.headers.get("cache-status", "")

    def json(self) -> Any:
        """Parse the response body as JSON.

        Raises:
            ValueError: The body is not valid JSON.
        """
        return json.loads(self.body)


def fetch(
    port: int,
    path: str,
    *,
    method: str = "GET",
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> Response:
    """Send one HTTP request to a loopback port and read the complete response.

    Raises:
        OSError, http.client.HTTPException: The connection failed or the response was incomplete.
    """
    connection = http.client.HTTPConnection(HOST, port, timeout=timeout_s)
    try:
        connection.request(method, path, body, dict(headers or {}))
        response = connection.getresponse()
        names = {name.lower(): value for name, value in response.getheaders()}
        return Response(response.status, names, response.read())
    finally:
        connection.close()


def fetch_until_hit(port: int, path: str, *, headers: Mapping[str, str] | None = None) -> Response:
    """Request `path` up to `HIT_TRIES` times, and return the first hit or else the last response.

    With cache sharing, the key's owner caches an object on the first request and other nodes on the
    second.

    Raises:
        OSError, http.client.HTTPException: The connection failed or the response was incomplete.
    """
    response = fetch(port, path, headers=headers)
    for _ in range(HIT_TRIES - 1):
        if response.is_hit:
            break
        response = fetch(port, path, headers=headers)
    return response


def fetch_origin_stats(port: int) -> dict[str, int]:
    """Fetch the demo origin's counters, `requests` and `body_bytes`.

    Raises:
        OSError, http.client.HTTPException: The origin did not respond.
    """
    stats: dict[str, int] = fetch(port, STATS_PATH).json()
    return stats


def fetch_json(
    port: int, path: str, *, token: str = "", timeout_s: float = STATUS_TIMEOUT_S
) -> dict[str, Any] | None:
    """Fetch a JSON object, ignoring the HTTP status. Return None on failure or any other body."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        document = fetch(port, path, headers=headers, timeout_s=timeout_s).json()
    except OSError, http.client.HTTPException, ValueError:
        return None
    return document if isinstance(document, dict) else None


def has_discovered_all(status: Status | None, count: int) -> bool:
    """Whether the node that reported `status` has discovered all `count` nodes for sharing."""
    if status is None:
        return False
    shared = status["shared"]
    return count == 1 or shared is None or len(shared["nodes"]) == count

"""Plain HTTP requests to nodes on loopback, for checks and figures; one connection each.

Owns asking. Never decides what an answer means, and never retries.
"""

from __future__ import annotations

import http.client
import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.origin import STATS_PATH

if TYPE_CHECKING:
    from collections.abc import Mapping

HOST: Final = "127.0.0.1"
TIMEOUT_S: Final = 10.0
HIT_TRIES: Final = 3
"""One more than the requests after which a copy is kept (neuro.peers.selection)."""


@dataclass(frozen=True)
class Response:
    """One response; names of fields are in lower case."""

    status: int
    fields: dict[str, str]
    body: bytes

    @property
    def is_hit(self) -> bool:
        """Whether the cache says that it had it."""
        return "; hit" in self.fields.get("cache-status", "")

    def json(self) -> Any:
        """The body as a document.

        Raises:
            ValueError: it is none.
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
    """One request.

    Raises:
        OSError, http.client.HTTPException: no connection, or no whole answer.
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
    """The first answer that the node has itself, or the last one that it has not.

    Where nodes share, a key's owner keeps what it gets, the others do from a second request on.

    Raises:
        OSError, http.client.HTTPException: no connection, or no whole answer.
    """
    response = fetch(port, path, headers=headers)
    for _ in range(HIT_TRIES - 1):
        if response.is_hit:
            break
        response = fetch(port, path, headers=headers)
    return response


def fetch_origin_stats(port: int) -> dict[str, int]:
    """What the demo origin has counted: `requests` and `body_bytes`.

    Raises:
        OSError, http.client.HTTPException: it does not answer.
    """
    stats: dict[str, int] = fetch(port, STATS_PATH).json()
    return stats


def fetch_json(port: int, path: str, *, timeout_s: float = 2.0) -> dict[str, Any] | None:
    """A JSON object of the admin port, whatever its status; None when there is no such answer."""
    try:
        document = fetch(port, path, timeout_s=timeout_s).json()
    except (OSError, http.client.HTTPException, ValueError):
        return None
    return document if isinstance(document, dict) else None


def has_discovered_all(status: dict[str, Any] | None, count: int) -> bool:
    """Whether the node with this status document shares with all `count` of its cluster."""
    if status is None:
        return False
    shared = status["shared"]
    return count == 1 or shared is None or len(shared["nodes"]) == count

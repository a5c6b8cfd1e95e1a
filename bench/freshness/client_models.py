"""Models a log's clients as users with different browsers, most of them with analytics cookies.

The simulated cache has no headers. This module therefore probes a real node to learn which variant
each kind of client gets and whether its requests are used for prediction, and applies that to the
trace. If a node splits its cache by browser or ignores clients with cookies, the results show it.
`neuro.testbed.prefetch_replay_comparison` assigns the browsers.
"""

from __future__ import annotations

import itertools
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from zlib import crc32

from neuro.testbed.cluster import running_cluster
from neuro.testbed.http_client import fetch
from neuro.testbed.load.workload import HOST_HEADER
from neuro.testbed.prefetch_replay_comparison import make_client_headers

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from neuro.learning.train.policy.prediction_annotated_trace import Access
    from neuro.testbed.cluster_state import NodeState

SAMPLE = 200
"""Sample clients, enough to include every kind."""
PERSONS_ONE_IN = 25
"""One in this many clients is logged in, and gets shared fresh responses but no stale ones."""
DEADLINE_S = 60.0


class Kind(NamedTuple):
    """The request properties that distinguish kinds of clients."""

    codings: str
    has_cookies: bool


class Treatment(NamedTuple):
    """How a real node handles one kind of client."""

    copy: int
    """Clients with the same number share a cached variant."""
    is_learned: bool


def probe_treatments() -> dict[Kind, Treatment]:
    """Start a node and probe how it handles each kind of client."""
    clients = {_find_kind(str(number)): str(number) for number in range(SAMPLE)}
    with (
        tempfile.TemporaryDirectory() as directory,
        running_cluster(Path(directory), count=1, memory="32MiB") as cluster,
    ):
        probe = _Probe(cluster.state.nodes[0])
        learned = {kind: probe.is_learned(client) for kind, client in clients.items()}
        return {
            kind: Treatment(probe.find_copy(client), learned[kind])
            for kind, client in clients.items()
        }


def treat(visits: Iterable[Access], treatments: Mapping[Kind, Treatment]) -> list[Access]:
    """Rewrite requests as a node sees them, with each variant of a URL as a separate object."""
    treated = []
    for visit in visits:
        copy, is_learned = treatments[_find_kind(visit.client)]
        url = f"{visit.url}#{copy}" if copy else visit.url
        is_person = crc32(b"person " + visit.client.encode()) % PERSONS_ONE_IN == 0
        treated.append(visit._replace(url=url, is_learned=is_learned, has_session_cookie=is_person))
    return treated


class _Probe:
    """Probes a node's caching and learning behavior with previously unused URLs."""

    def __init__(self, node: NodeState) -> None:
        self._node = node
        self._paths = (f"/page/{number}?gzip=1" for number in itertools.count())
        self._owners = list[str]()
        """The first client that received each variant."""

    def is_learned(self, client: str) -> bool:
        before = self._count()
        self._is_hit(client, next(self._paths))
        deadline_s = time.monotonic() + DEADLINE_S
        while (after := self._count()) == before:
            if time.monotonic() > deadline_s:
                raise TimeoutError("timed out waiting for the predictor's statistics")
            time.sleep(0.02)
        return after["learned"] > before["learned"]

    def find_copy(self, client: str) -> int:
        for number, owner in enumerate(self._owners):
            path = next(self._paths)
            self._is_hit(owner, path)
            if self._is_hit(client, path):
                return number
        self._owners.append(client)
        return len(self._owners) - 1

    def _is_hit(self, client: str, path: str) -> bool:
        headers = {"Host": HOST_HEADER, **_read_headers(client)}
        return fetch(self._node.edge, path, headers=headers).is_hit

    def _count(self) -> dict[str, int]:
        counts: dict[str, int] = fetch(self._node.admin, "/api/v1/prediction").json()["requests"]
        return counts


def _read_headers(client: str) -> dict[str, str]:
    return dict(line.split(": ", 1) for line in make_client_headers(client).splitlines())


def _find_kind(client: str) -> Kind:
    headers = _read_headers(client)
    return Kind(headers["Accept-Encoding"], "Cookie" in headers)

"""The clients of a log as visitors are: in several browsers, most with cookies of analytics.

Owns what a real node makes of each kind of them: which copy of a page it gets, and whether its
requests are learned from. The simulated cache knows no fields, so it is told that, and a node that
keeps browsers apart or does not learn beside cookies shows in the figures. Never: who has which
browser, that is neuro.testbed.replay.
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
from neuro.testbed.replay import make_client_headers

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from neuro.testbed.state import NodeState
    from neuro.train.policy.annotated_trace import Access

SAMPLE = 200
"""Clients among whom every kind is found."""
PERSONS_ONE_IN = 25
"""Clients who have signed in: they share what the origin calls fresh, and get nothing stale."""
DEADLINE_S = 60.0


class Kind(NamedTuple):
    """What visitors differ in."""

    codings: str
    has_cookies: bool


class Treatment(NamedTuple):
    """What a node does with a kind of visitors."""

    copy: int
    """Those with the same number share what is stored."""
    is_learned: bool


def probe_treatments() -> dict[Kind, Treatment]:
    """Starts a node, and lets one visitor of each kind ask it."""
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
    """The requests as the node sees them: each copy of a page is an object."""
    treated = []
    for visit in visits:
        copy, is_learned = treatments[_find_kind(visit.client)]
        url = f"{visit.url}#{copy}" if copy else visit.url
        is_person = crc32(b"person " + visit.client.encode()) % PERSONS_ONE_IN == 0
        treated.append(visit._replace(url=url, is_learned=is_learned, has_session_cookie=is_person))
    return treated


class _Probe:
    """Asks for pages that nobody has asked for."""

    def __init__(self, node: NodeState) -> None:
        self._node = node
        self._paths = (f"/page/{number}?gzip=1" for number in itertools.count())
        self._owners = list[str]()
        """Of each copy, the first who got it."""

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

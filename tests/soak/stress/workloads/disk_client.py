"""Client for `disk_site` that verifies every byte as it arrives.

It uses HTTP/1.1 and HTTP/2, reads slowly, disconnects early and purges. The caller decides whether
a kill explains a broken connection.
"""

from __future__ import annotations

import contextlib
import http.client
import random
import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

from neuro.util.units import Address
from tests.engine.engine_driver import HOST
from tests.engine.protocols.http2_client import Http2Client
from tests.soak.stress.workloads.disk_site import KIB, KINDS, MIB, VIDEO, File, Site
from tests.support.node_process import DEADLINE_S, request
from tests.support.purge_client import TOKEN

BROKEN: Final = (OSError, http.client.HTTPException, AssertionError)
"""How a connection ends before its time; the client of HTTP/2 asserts."""
_PIECE_BYTES: Final = 256 * KIB
_RANGE_BYTES_MAX: Final = 3 * MIB
_HTTP2_BYTES_MAX: Final = 2 * MIB  # that client copies a body with each frame
_SLOW_PAUSE_S: Final = 0.1


class WrongResponse(Exception):
    """An incorrect response that no injected fault explains."""


class CheckingClient:
    def __init__(self, site: Site, edge: Address, seed: int) -> None:
        self._site, self._edge = site, edge
        self._chance = random.Random(seed)
        self._connection = http.client.HTTPConnection(edge.host, edge.port, timeout=DEADLINE_S)
        self.counts: Counter[str] = Counter()
        self.unpurged: File | None = None
        """A file that has changed and whose purge is not yet acknowledged."""

    def close(self) -> None:
        """The next request opens a new connection."""
        self._connection.close()

    def visit(self) -> None:
        """One request of any kind."""
        chance = self._chance
        (kind,) = chance.choices(KINDS, [kind.share_of_requests for kind in KINDS])
        file, luck = self._site.choose(kind, chance), chance.random()
        if self.unpurged or luck < 0.02:
            self._purge(self.unpurged or file)
            return
        first, length = 0, file.length
        if kind is VIDEO:
            first = chance.randrange(file.length)
            length = chance.randint(1, min(_RANGE_BYTES_MAX, file.length - first))
        way = "slowly" if luck < 0.05 else "leaving" if luck < 0.1 else "HTTP/1.1"
        way = "HTTP/2" if luck > 0.75 and length <= _HTTP2_BYTES_MAX else way
        with file.lock:
            if kind is VIDEO and file.is_changing:
                return
            file.reader_count += 1
        try:
            self.read(file, first, length, way)
        finally:
            with file.lock:
                file.reader_count -= 1

    def read(self, file: File, first: int, length: int, way: str = "HTTP/1.1") -> None:
        """Read a range, which must come from one version that was not purged at request time."""
        version_min, requested_count, at = file.version_min, file.requested_count, first
        told = f"{file.path}, {length} bytes from {first}, {way}"
        fields = {"range": f"bytes={first}-{first + length - 1}"} if file.kind is VIDEO else {}
        fetch = self._fetch_http2 if way == "HTTP/2" else self._fetch
        leaves_at = first + self._chance.randrange(length) if way == "leaving" else None
        offsets = None
        try:
            for piece in fetch(file.path, fields):
                offsets = file.offsets[version_min:] if offsets is None else offsets
                offsets = [one for one in offsets if self._site.pool.startswith(piece, one + at)]
                if not offsets or at + len(piece) > first + length:
                    raise WrongResponse(self._explain(file, piece, at, version_min))
                at += len(piece)
                if leaves_at is not None and at > leaves_at:
                    self.close()
                    break
                if way == "slowly":
                    time.sleep(_SLOW_PAUSE_S)
            else:
                assert at == first + length, f"it ended after {at - first} bytes"
        except (WrongResponse, *BROKEN) as error:
            error.add_note(told)
            raise
        is_hit = file.requested_count == requested_count
        self.counts.update({"requests": 1, "bytes": at - first, "hits": int(is_hit), way: 1})

    def _explain(self, file: File, piece: bytes, at: int, version_min: int) -> str:
        found = [self._site.pool.find(end) for end in (piece[:32], piece[-32:])]
        return (
            f"wrong bytes among {len(piece)} from {at}: their ends lie at {found} of the pool; "
            f"versions begin at {file.offsets}, and {version_min} of them are purged"
        )

    def _fetch(self, path: str, fields: dict[str, str]) -> Iterator[bytes]:
        self._connection.request("GET", path, headers={"Host": HOST, **fields})
        with self._connection.getresponse() as response:
            if response.status != (206 if fields else 200):
                raise WrongResponse(f"status {response.status}: {response.getheaders()}")
            while piece := response.read(_PIECE_BYTES):
                yield piece

    def _fetch_http2(self, path: str, fields: dict[str, str]) -> Iterator[bytes]:
        with contextlib.closing(Http2Client(self._edge.port)) as client:
            response = client.fetch(path, *fields.items())
        if response.status != (206 if fields else 200) or response.reset is not None:
            raise WrongResponse(
                f"status {response.status}, reset {response.reset}: {response.heads}"
            )
        yield response.body

    def _purge(self, file: File) -> None:
        """Change and purge a file. A video changes only while unread, since a node aborts mixed
        versions.
        """
        if self.unpurged is None:
            with file.lock:
                if file.is_changing or (file.kind is VIDEO and file.reader_count):
                    return
                file.is_changing = True
            self._site.change(file)
            self.unpurged = file
        fields = {"Host": HOST, "Authorization": f"Bearer {TOKEN}"}
        status, _, body = request(self._edge, "PURGE", file.path, headers=fields)
        if status != 200:
            raise WrongResponse(f"the purge of {file.path} returned {status}: {body!r}")
        file.version_min = len(file.offsets) - 1
        self.unpurged, file.is_changing = None, False
        self.counts["purges"] += 1

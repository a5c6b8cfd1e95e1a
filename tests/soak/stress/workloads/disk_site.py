"""Synthetic site of any size whose bodies are slices of one pool of random bytes.

Each version of each file starts at its own offset in the pool, so bytes from the wrong file,
version or offset are detected.
"""

from __future__ import annotations

import itertools
import random
import threading
from dataclasses import dataclass, field
from typing import Final

from tests.soak.stress.workloads.range_files import find_span
from tests.support.ranges import Span
from tests.support.recording_origin import RecordedRequest

KIB, MIB = 1 << 10, 1 << 20
_OFFSETS: Final = 1 << 24
_STRIDE: Final = 10_368_889  # odd: it comes to every place once
_CHUNK_BYTES: Final = 50_000


@dataclass(frozen=True)
class Kind:
    name: str
    media_type: bytes
    bytes_min: int
    bytes_max: int
    share_of_bytes: float
    share_of_requests: float


PAGE: Final = Kind("page", b"text/html", KIB, 80 * KIB, 0.02, 0.35)
PICTURE: Final = Kind("picture", b"image/jpeg", 20 * KIB, 400 * KIB, 0.18, 0.40)
STREAM: Final = Kind("stream", b"application/x-tar", 10 * KIB, 2 * MIB, 0.05, 0.08)
"""Sent without a Content-Length."""
DOWNLOAD: Final = Kind("download", b"application/zip", MIB, 12 * MIB, 0.40, 0.05)
VIDEO: Final = Kind("clip", b"video/mp4", 16 * MIB, 80 * MIB, 0.35, 0.12)
"""Requested in ranges."""
KINDS: Final = (PAGE, PICTURE, STREAM, DOWNLOAD, VIDEO)


@dataclass(eq=False)
class File:
    kind: Kind
    path: str
    length: int
    offsets: list[int]  # in the pool, by version
    version_min: int = 0  # those before it are purged
    requested_count: int = 0  # at the origin
    reader_count: int = 0
    is_changing: bool = False
    lock: threading.Lock = field(default_factory=threading.Lock)


class Site:
    """At first a tenth more than the cache holds."""

    def __init__(self, cache_bytes: int, seed: int) -> None:
        self._chance = random.Random(seed)
        self._length_max = cache_bytes // 16
        self.pool = self._chance.randbytes(_OFFSETS + min(VIDEO.bytes_max, self._length_max))
        self._offsets = (number * _STRIDE for number in range(_OFFSETS))
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._by_path: dict[bytes, File] = {}
        self.files: dict[Kind, list[File]] = {kind: [] for kind in KINDS}
        for kind in KINDS:
            left = 1.1 * cache_bytes * kind.share_of_bytes
            while left > 0:
                left -= self.add(kind).length
        self._first_counts = {kind: len(files) for kind, files in self.files.items()}

    def add(self, kind: Kind) -> File:
        """Add a file that has not been requested yet."""
        most = min(kind.bytes_max, self._length_max)
        length = self._chance.randint(min(kind.bytes_min, most // 2), most)
        file = File(kind, f"/{kind.name}/{next(self._numbers)}", length, [])
        self.change(file)
        self._by_path[file.path.encode()] = file
        self.files[kind].append(file)
        return file

    def change(self, file: File) -> None:
        """The origin has its next version."""
        with self._lock:
            file.offsets.append(next(self._offsets) % _OFFSETS)

    def choose(self, kind: Kind, chance: random.Random) -> File:
        """A new one, one of the popular hundredth, or any of the latest that would fill the cache."""
        luck, count = chance.random(), self._first_counts[kind]
        if luck < 0.1:
            return self.add(kind)
        if luck < 0.4:
            return self.files[kind][chance.randrange(1 + count // 100)]
        return self.files[kind][-1 - chance.randrange(count)]

    def respond(self, recorded: RecordedRequest) -> None:
        """Respond to a request as the origin."""
        file = self._by_path[recorded.target]
        file.requested_count += 1
        version = len(file.offsets) - 1
        body = memoryview(self.pool)[file.offsets[version] :][: file.length]
        etag, status = b'"%d"' % version, b"200 OK"
        lines = [b"Cache-Control: max-age=864000", b"Content-Type: " + file.kind.media_type]
        lines += [b"ETag: " + etag, *([b"Vary: Accept-Encoding"] if file.kind is PAGE else [])]
        span = find_span(recorded, etag, None, file.length)
        if file.kind is VIDEO and isinstance(span, Span):
            status, body = b"206 Partial Content", body[span.offset : span.end]
            lines.append(b"Content-Range: " + span.content_range(file.length))
        length = b"Content-Length: %d" % len(body)
        lines.append(b"Transfer-Encoding: chunked" if file.kind is STREAM else length)
        recorded.send(b"\r\n".join((b"HTTP/1.1 " + status, *lines, b"\r\n")))
        if file.kind is not STREAM:
            assert recorded.socket is not None
            recorded.socket.sendall(body)
            return
        for at in range(0, len(body), _CHUNK_BYTES):
            piece = bytes(body[at : at + _CHUNK_BYTES])
            recorded.send(b"%x\r\n%b\r\n" % (len(piece), piece))
        recorded.send(b"0\r\n\r\n")

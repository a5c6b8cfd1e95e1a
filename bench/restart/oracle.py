"""What may be found in a slab after its process or its machine died.

Owns bodies that tell their key and version, and for each key the versions that may appear. Lies in
memory that parent and child share, so it outlives a child that is killed. Never opens a slab.
"""

from __future__ import annotations

import mmap
import random
import struct
import time
from collections.abc import Iterator
from typing import Final

from neuro.native import Object, Slab

MIB: Final = 1 << 20
ARENA_BYTES: Final = 24 * MIB
OBJECT_BYTES_MAX: Final = 6 * MIB
NEVER: Final = 2**32 - 1
FIELDS: Final = b'Content-Type: text/plain\r\nETag: "v1"\r\n'
_META: Final = struct.Struct("<II")
_PIECE_BYTES: Final = 50_000


class IntegrityError(AssertionError):
    """Something was served that must not be."""


def key_of(index: int) -> bytes:
    """The key of a number."""
    return b"http://example.org/%d" % index


def body_of(index: int, version: int, length: int) -> bytes:
    """Bytes that no other key, version or length has at any 24 of its places."""
    unit = b"<%d.%d.%d>" % (index, version, length)
    return (unit * (length // len(unit) + 1))[:length]


def random_length(rng: random.Random) -> int:
    """Mostly small, some in extents, few of several pages."""
    kind = rng.random()
    if kind < 0.70:
        return rng.randrange(3_000)
    if kind < 0.90:
        return rng.randrange(60_000)
    return rng.randrange(600_000) if kind < 0.99 else rng.randrange(3 * MIB)


class Oracle:
    """For each key the newest version begun, and the oldest that may still appear.

    One writer a key at a time. A version is between `floor` and `started`, or the key is absent.
    """

    def __init__(self, key_count: int) -> None:
        self.key_count = key_count
        self._memory = mmap.mmap(-1, 8 * key_count + 4096)
        self._words = memoryview(self._memory).cast("I")

    def started(self, index: int) -> int:
        """The newest version whose fill has begun."""
        return self._words[2 * index]

    def floor(self, index: int) -> int:
        """Older versions may not appear any more."""
        return self._words[2 * index + 1]

    def begin(self, index: int) -> int:
        """A new version of a key."""
        self._words[2 * index] += 1
        return self._words[2 * index]

    def raise_floor(self, index: int, version: int) -> None:
        """What is older was replaced or removed, and that was acknowledged."""
        self._words[2 * index + 1] = max(version, self._words[2 * index + 1])

    def report(self, text: str) -> None:
        """Leaves a message for the parent."""
        start = 8 * self.key_count
        encoded = text.encode()[:4000]
        self._memory[start : start + len(encoded)] = encoded

    def message(self) -> str:
        """What a child has reported."""
        return self._memory[8 * self.key_count :].rstrip(b"\0").decode(errors="replace")

    def check(self, index: int, found: Object, floor: int) -> None:
        """Compares an object with what may be there; `floor` was read before it was looked up.

        Raises:
            Fault: it is too old, was never written, or differs in a byte.
        """
        version, length = _META.unpack(found.meta)
        name = f"key {index} version {version}"
        if found.key != key_of(index) or found.headers != FIELDS:
            raise IntegrityError(f"{name}: the head is another's")
        if not floor <= version <= self.started(index):
            raise IntegrityError(f"{name}: not in {floor}..{self.started(index)}: it came back")
        if found.read() != body_of(index, version, length):
            raise IntegrityError(f"{name}: the body is not what was written")


class Actor:
    """Does random things to its share of the keys."""

    def __init__(self, slab: Slab, oracle: Oracle, rng: random.Random) -> None:
        self.slab = slab
        self.oracle = oracle
        self.rng = rng

    def read(self, index: int) -> bool:
        """Looks a key up and checks what is there; whether there was something."""
        floor = self.oracle.floor(index)
        found = self.slab.acquire(key_of(index))
        if found is None:
            return False
        try:
            self.oracle.check(index, found, floor)
        finally:
            found.release()
        return True

    def put(self, index: int) -> int | None:
        """Stores a new version; its number, or None where there was no room or it was given up."""
        version = self.oracle.begin(index)
        length = random_length(self.rng)
        body = body_of(index, version, length)
        try:
            fill = self.slab.begin_fill(
                key_of(index),
                status=200,
                headers=FIELDS,
                headers_304=b'ETag: "v1"\r\n',
                meta=_META.pack(version, length),
                body_length=length if self.rng.random() < 0.6 else None,
                born=int(time.time()),
                expires=NEVER,
            )
            for start in range(0, length, _PIECE_BYTES):
                fill.write(body[start : start + _PIECE_BYTES])
            if self.rng.random() < 0.05:
                fill.abort()
                return None
            stored = fill.publish()
        except Exception as error:
            if type(error).__name__ != "SlabFull":
                raise
            return None
        if self.rng.random() < 0.2:
            stored.confirm()
        stored.release()
        return version


def wait_until_attached(slab: Slab, deadline_s: float = 60.0) -> dict[str, object]:
    """The attachment once its scan has ended.

    Raises:
        Fault: it does not end.
    """
    end = time.monotonic() + deadline_s
    while True:
        attachment = slab.recovery()
        if not attachment["is_scanning"]:
            return attachment
        if time.monotonic() > end:
            raise IntegrityError("the scan does not end")
        time.sleep(0.001)


def iterate_objects(slab: Slab) -> Iterator[Object]:
    """Every object of a slab, each released when the next is taken."""
    cursor = 0
    while True:
        found, cursor = slab.scan(cursor)
        if found is None:
            return
        try:
            yield found
        finally:
            found.release()

"""Simulates host crashes with arena files in which some pages are older than others.

The file is copied periodically during a random workload. A crash image takes each page from a
random copy no older than that page's last sync, and tears some pages by sector. Its header is then
changed to indicate a reboot. Damaged images also get flipped bits, runs of random bytes or
truncation. No real disk cache is involved, so only the simulated failure modes are tested.
"""

from __future__ import annotations

import errno
import os
import random
import signal
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from neuro.errors import ObjectCorrupt
from neuro.native import Object, Slab, crc32c
from tests.engine.slab.crash_oracle import (
    MIB,
    NEVER,
    Actor,
    IntegrityError,
    Oracle,
    iterate_objects,
    key_of,
    wait_until_attached,
)

ARENA_BYTES: Final = 12 * MIB
KEY_COUNT: Final = 120
PAGE_BYTES: Final = 4096
SECTOR_BYTES: Final = 512
COPY_COUNT: Final = 8
CHILD_DEADLINE_S: Final = 60
"""A child process that takes longer is considered hung."""

_SUPERBLOCK: Final = range(2)
_JOURNAL: Final = range(66, 66 + 190)
_BOOT_ID: Final = slice(40, 56)
_CRC_OFFSET: Final = 84


@dataclass(slots=True)
class CrashReport:
    """The results of a crash test. `objects` is summed over all images."""

    images: int = 0
    objects: int = 0
    refused: int = 0
    corrupt: int = 0
    seconds: float = 0.0


@dataclass(slots=True)
class History:
    """Successive copies of the arena file, and the oldest copy that each page may revert to."""

    copies: list[bytes] = field(default_factory=list)
    arena_base: int = 0
    journal_base: int = 0

    def copy(self, path: Path, slab: Slab) -> None:
        """Add a copy taken while no checkpoint completed, so its journal is consistent with its
        data.
        """
        while True:
            checkpoints = slab.stats()["checkpoints"]
            content = path.read_bytes()
            if slab.stats()["checkpoints"] == checkpoints:
                break
        self.copies.append(content)
        if checkpoints:
            # The sync happened at an unknown time before this copy, so any page may be older.
            self.arena_base = self.journal_base = len(self.copies) - 1

    def image(self, rng: random.Random) -> bytearray:
        """Build a random file state that a crash could leave."""
        last = len(self.copies) - 1
        image = bytearray(self.copies[last])
        is_calm = rng.random() < 0.3  # Most pages are current, as after an idle period.
        for page in range(len(image) // PAGE_BYTES):
            base = self.journal_base if page in _JOURNAL else self.arena_base
            if base == last or (is_calm and rng.random() < 0.95):
                continue
            start = page * PAGE_BYTES
            if rng.random() < 0.05:
                for sector in range(start, start + PAGE_BYTES, SECTOR_BYTES):
                    self._take(image, rng.randint(base, last), sector, SECTOR_BYTES)
            else:
                self._take(image, rng.randint(base, last), start, PAGE_BYTES)
        reboot(image)
        return image

    def _take(self, image: bytearray, number: int, start: int, length: int) -> None:
        image[start : start + length] = self.copies[number][start : start + length]


def make_image(arena_copy: bytes, journal_copy: bytes) -> bytearray:
    """Return the file after a crash that has lost all writes since a copy, except the journal's."""
    journal = slice(_JOURNAL.start * PAGE_BYTES, _JOURNAL.stop * PAGE_BYTES)
    image = bytearray(arena_copy)
    image[journal] = journal_copy[journal]
    reboot(image)
    return image


def reboot(image: bytearray) -> None:
    """Modify the image so that it appears to have been written before the last reboot."""
    for page in _SUPERBLOCK:
        start = page * PAGE_BYTES
        block = image[start : start + _CRC_OFFSET]
        if crc32c(block) != int.from_bytes(image[start + _CRC_OFFSET : start + 88], "little"):
            continue
        block[_BOOT_ID] = bytes(16)
        image[start : start + _CRC_OFFSET] = block
        image[start + _CRC_OFFSET : start + 88] = crc32c(block).to_bytes(4, "little")


def damage(image: bytearray, rng: random.Random) -> bytearray:
    """Return the image with random corruption that a crash alone could not cause."""
    areas = (
        (0, 2 * PAGE_BYTES),
        (2 * PAGE_BYTES, 2 * PAGE_BYTES + ARENA_BYTES // MIB),
        (_JOURNAL.start * PAGE_BYTES, _JOURNAL.stop * PAGE_BYTES),
        (MIB, len(image)),
    )
    kind = rng.randrange(6)
    if kind == 0:
        return image[: rng.randrange(len(image))]
    for _ in range(rng.choice((1, 10, 1_000))):
        start, end = areas[kind % 4] if rng.random() < 0.8 else (0, len(image))
        place = rng.randrange(start, end)
        if kind == 5:
            run = rng.randbytes(rng.randrange(1, 2_000))
            image[place : place + len(run)] = run[: len(image) - place]
        else:
            image[place] ^= 1 << rng.randrange(8)
    return image


def run_crashes(directory: Path, count: int, seed: int, *, is_damaged: bool = False) -> CrashReport:
    """Recover `count` crash images and verify every object in them.

    Raises:
        IntegrityError: An invalid object was served, or recovery crashed or hung.
    """
    report = CrashReport()
    started = time.monotonic()
    history_number = 0
    while report.images < count:
        rng = random.Random(seed * 1_000_003 + history_number)
        oracle = Oracle(KEY_COUNT + 3)  # The last three keys are counters for the report.
        history = _make_history(directory / f"live-{history_number}", oracle, rng)
        for _ in range(min(25, count - report.images)):
            image = history.image(rng)
            if is_damaged:
                image = damage(image, rng)
            _attach_in_child(directory / "image", image, oracle, report, is_damaged=is_damaged)
            report.images += 1
        report.objects += oracle.started(KEY_COUNT)
        report.corrupt += oracle.started(KEY_COUNT + 1)
        report.refused += oracle.started(KEY_COUNT + 2)
        history_number += 1
    report.seconds = time.monotonic() - started
    return report


def _make_history(path: Path, oracle: Oracle, rng: random.Random) -> History:
    history = History()
    slab = Slab(ARENA_BYTES, path=str(path), object_bytes_max=4 * MIB, hash_key=(7, 9))
    try:
        actor = Actor(slab, oracle, rng)
        history.copy(path, slab)
        acknowledged: dict[int, int] = {}
        for _ in range(rng.randrange(2, COPY_COUNT)):
            for _ in range(rng.randrange(1, 150)):
                _step(actor, acknowledged)
            if rng.random() < 0.1:
                _wrap_journal(slab, rng)
            if rng.random() < 0.6:
                slab.flush()
                for index, version in acknowledged.items():
                    oracle.raise_floor(index, version)
                acknowledged.clear()
                history.journal_base = len(history.copies)
            history.copy(path, slab)
    finally:
        slab.close()
        path.unlink()
    return history


def _step(actor: Actor, acknowledged: dict[int, int]) -> None:
    """Make one random change, and record in `acknowledged` what the next flush makes durable."""
    index = actor.rng.randrange(KEY_COUNT)
    kind = actor.rng.random()
    if kind < 0.6:
        version = actor.put(index)
        if version is not None and actor.rng.random() < 0.3:
            found = actor.slab.acquire(key_of(index))
            if found is not None:
                found.confirm()
                found.release()
                acknowledged[index] = version
    elif kind < 0.85:
        actor.slab.delete(key_of(index))
        acknowledged[index] = actor.oracle.started(index) + 1
    else:
        actor.read(index)


def _wrap_journal(slab: Slab, rng: random.Random) -> None:
    """Remove enough objects to make the journal wrap around."""
    for number in range(rng.choice((1_000, 20_000, 60_000))):
        slab.delete(b"storm-%d" % number)


def _attach_in_child(
    path: Path, image: bytearray, oracle: Oracle, report: CrashReport, *, is_damaged: bool
) -> None:
    path.write_bytes(image)
    child = os.fork()
    if child == 0:
        signal.alarm(CHILD_DEADLINE_S)
        try:
            _check_image(str(path), oracle, is_damaged=is_damaged)
        except BaseException as error:
            oracle.report(repr(error))
            os._exit(1)
        os._exit(0)
    _, status = os.waitpid(child, 0)
    if status != 0:
        raise IntegrityError(f"image {report.images}: status {status}: {oracle.message()}")


def _check_image(path: str, oracle: Oracle, *, is_damaged: bool) -> None:
    try:
        slab = Slab(ARENA_BYTES, path=path, object_bytes_max=4 * MIB, hash_key=(1, 2))
    except OSError as error:
        if not is_damaged or error.errno not in (errno.EUCLEAN, errno.EPROTO):
            raise
        oracle.begin(KEY_COUNT + 2)
        return
    attachment = wait_until_attached(slab)
    if attachment["previous"] != "crashed":
        if not is_damaged:
            raise IntegrityError(f"a crash is not recognised: {attachment}")
        oracle.begin(KEY_COUNT + 2)
    _check_all(slab, oracle)
    for _ in range(int(str(slab.stats()["objects_corrupt"]))):
        oracle.begin(KEY_COUNT + 1)
    # Keep using the recovered slab, and check that everything survives a clean shutdown.
    actor = Actor(slab, Oracle(KEY_COUNT), random.Random(1))
    for index in range(40):
        slab.delete(key_of(index))
        actor.put(index)
        actor.read(index)
        slab.delete(key_of(index))
    slab.flush()
    slab.close()
    slab = Slab(ARENA_BYTES, path=path, object_bytes_max=4 * MIB)
    attachment = wait_until_attached(slab)
    if attachment["previous"] != "clean":
        raise IntegrityError(f"an orderly end is not recognised: {attachment}")
    for index in range(40):
        if slab.acquire(key_of(index)) is not None:
            raise IntegrityError(f"key {index} came back after it was removed")
    _check_all(slab, oracle)
    _force_eviction(slab)
    _check_all(slab, oracle)
    slab.close()


def _force_eviction(slab: Slab) -> None:
    """Store more than the arena holds, so that all recovered objects must be evicted cleanly."""
    for number in range(40):
        body = bytes(300_000 + number)
        fill = slab.begin_fill(
            b"press-%d" % number,
            status=200,
            headers=b"",
            headers_304=b"",
            meta=b"",
            body_length=len(body),
            born=1,
            expires=NEVER,
        )
        fill.write(body)
        fill.publish().release()
        if number >= 20:
            slab.delete(b"press-%d" % (number - 20))
    for number in range(40):
        slab.delete(b"press-%d" % number)


def _check_all(slab: Slab, oracle: Oracle) -> None:
    """Verify all objects, both by scanning and by lookup."""
    seen: set[bytes] = set()
    for found in iterate_objects(slab):
        if found.key in seen:
            raise IntegrityError(f"{found.key!r} is there twice")
        seen.add(found.key)
        _check_found(found, oracle)
    for index in range(KEY_COUNT):
        found_again = slab.acquire(key_of(index))
        if found_again is None:
            continue
        _check_found(found_again, oracle)
        oracle.begin(KEY_COUNT)
        found_again.release()


def _check_found(found: Object, oracle: Oracle) -> None:
    index = int(found.key.rpartition(b"/")[2])
    try:
        oracle.check(index, found, oracle.floor(index))
    except ObjectCorrupt:
        return  # The slab counts it, whether found here, by a request or by the sweep.

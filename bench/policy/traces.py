"""Loads public access logs as arrays of object IDs, sizes and times.

The traces are not in this repository because of their licenses. `--traces DIR` names their
directory; `generated` needs no file.

Each object has one size throughout a trace, the largest logged for its key, so that all policies
see the same contents. In logs without sizes, every object has size 1. Capacity then counts objects,
and the byte hit ratio equals the object hit ratio.
"""

from __future__ import annotations

import gzip
import lzma
import random
import re
from array import array
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlsplit

_CACHEABLE = {"200", "304"}
_EPA_LINE = re.compile(r'^(\S+) \[(\d+):(\d+):(\d+):(\d+)\] "(\S+) (\S+)[^"]*" (\d{3}) (\S+)$')
_CRAN_SYSTEMS = {"mingw32": "win", "darwin": "mac"}


@dataclass(frozen=True, slots=True)
class Trace:
    """Requests in order: `ids` are dense object numbers, `sizes` bytes, `times` seconds."""

    name: str
    ids: array[int]
    sizes: array[int]
    times: array[int]
    is_sized: bool
    object_count: int

    def __len__(self) -> int:
        return len(self.ids)

    @property
    def unique_bytes(self) -> int:
        """The total size of all distinct objects."""
        seen = bytearray(self.object_count)
        total = 0
        for key, size in zip(self.ids, self.sizes, strict=True):
            if not seen[key]:
                seen[key] = 1
                total += size
        return total


def _assemble(name: str, requests: Iterable[tuple[Hashable, int, int]], *, is_sized: bool) -> Trace:
    """Build a trace from (key, bytes, seconds) tuples, using each object's largest size."""
    numbers: dict[Hashable, int] = {}
    largest: list[int] = []
    ids, times = array("Q"), array("Q")
    for key, size, second in requests:
        number = numbers.setdefault(key, len(numbers))
        if number == len(largest):
            largest.append(1)
        if is_sized:
            largest[number] = max(largest[number], size)
        ids.append(number)
        times.append(second)
    sizes = array("Q", (largest[number] for number in ids))
    return Trace(name, ids, sizes, times, is_sized, len(numbers))


def _lines(path: Path) -> Iterator[str]:
    with gzip.open(path, "rt", encoding="latin-1") as file:
        yield from file


def _bytes_of(text: str) -> int:
    return int(text) if text.isdigit() else 0


def _nasa(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    rows = _lines(folder / "nasa-http-1995" / "nasa_19950701.tsv.gz")
    next(rows)
    for row in rows:
        _, _, time, method, url, status, size = row.rstrip("\n").split("\t")[:7]
        if method == "GET" and status in _CACHEABLE:
            yield url, _bytes_of(size), int(time)


def _epa(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    for line in _lines(folder / "epa-http-1995" / "epa-http-first12h.txt.gz"):
        match = _EPA_LINE.match(line.rstrip("\n"))
        if match is None:
            continue
        _, day, hour, minute, second, method, url, status, size = match.groups()
        if method == "GET" and status in _CACHEABLE:
            clock = ((int(day) * 24 + int(hour)) * 60 + int(minute)) * 60 + int(second)
            yield urlsplit(url).path, _bytes_of(size), clock


def _cran(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    rows = _lines(folder / "cran-cdn-2012" / "rstudio-cran-logs.csv.gz")
    next(rows)
    for row in rows:
        date, time, size, _, _, system, package, version = row.replace('"', "").split(",")[:8]
        if not size.isdigit():
            continue
        kind = next((k for s, k in _CRAN_SYSTEMS.items() if system.startswith(s)), "src")
        moment = datetime.fromisoformat(f"{date}T{time}").replace(tzinfo=UTC)
        yield f"/{kind}/{package}_{version}", int(size), int(moment.timestamp())


def _youtube(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    # The two files have different clocks, so the later one is appended after the earlier one.
    for name in ("youtube.parsed.061807.24.dat.gz", "youtube.parsed.012908.S1.dat.gz"):
        for line in _lines(folder / "youtube-umass-2008" / name):
            parts = line.split()
            if len(parts) >= 5:
                yield parts[4].split("&")[0], 1, int(float(parts[0]))


def _worldcup(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    second = 0
    for line in _lines(folder / "worldcup98-fifa" / "FIFA.dat.gz"):
        for page in line.split():
            yield page, 1, second
            second += 1


def _bms(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    for second, line in enumerate(_lines(folder / "bms-webview1" / "BMS.dat.gz")):
        parts = line.split()
        if len(parts) == 2:
            yield parts[1], 1, second


def _keys(path: Path, width: int, order: str) -> Iterator[tuple[Hashable, int, int]]:
    data = lzma.decompress(path.read_bytes())
    keys = array("i" if width == 4 else "q", data)
    if order == "big":
        keys.byteswap()
    for second, key in enumerate(keys):
        yield key, 1, second


def _web07(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    return _keys(folder / "cache2k-web" / "web07.trace.xz", 4, "little")


def _scarab(folder: Path) -> Iterator[tuple[Hashable, int, int]]:
    return _keys(folder / "scarab-recs" / "scarab-recs.trace.xz", 8, "big")


_Reader = Callable[[Path], Iterator[tuple[Hashable, int, int]]]

READERS: dict[str, tuple[_Reader, bool]] = {
    "nasa": (_nasa, True),
    "epa": (_epa, True),
    "cran": (_cran, True),
    "youtube": (_youtube, False),
    "worldcup98": (_worldcup, False),
    "bms": (_bms, False),
    "web07": (_web07, False),
    "scarab": (_scarab, False),
}
"""Maps a trace name to its reader and whether the log has sizes."""


def load(name: str, folder: Path) -> Trace:
    """Load the trace `name`, a key of `READERS`, from the trace directory.

    Raises:
        OSError: The file is missing.
    """
    reader, is_sized = READERS[name]
    return _assemble(name, reader(folder), is_sized=is_sized)


def generated(
    name: str = "zipf", requests: int = 20_000, objects: int = 4_000, seed: int = 1
) -> Trace:
    """Generate a synthetic trace with log-normal object sizes.

    `zipf` has plain Zipf popularity, `scan` adds runs of one-time objects, `loop` cycles through a
    set, `shift` changes the popular objects every quarter of the trace, and `churn` lets popularity
    drift.
    """
    rng = random.Random(f"{name}.{seed}")
    weights = [1 / (rank + 1) ** 0.9 for rank in range(objects)]
    body = [max(64, int(rng.lognormvariate(9, 1.6))) for _ in range(objects)]
    ranks = rng.choices(range(objects), weights, k=requests)

    def key_of(at: int, rank: int) -> int:
        match name:
            case "scan" if at % 4000 >= 2800:
                return objects + at
            case "loop" if at % 8000 >= 2000:
                return at % (objects // 3)
            case "shift":
                return (rank + at * 4 // requests * objects // 3) % objects
            case "churn":
                return rank + at // 20
        return rank

    def requests_of() -> Iterator[tuple[Hashable, int, int]]:
        for at, rank in enumerate(ranks):
            key = key_of(at, rank)
            yield key, body[key % objects], at

    return _assemble(name, requests_of(), is_sized=True)

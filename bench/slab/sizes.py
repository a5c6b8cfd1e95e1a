"""Derives the object size distribution from public logs.

Run `python -m bench.slab.sizes TRACES > bench/slab/sizes.json`. Each URL's largest response is
counted in buckets that grow by a factor of 2^(1/4). The repository contains the counts, not the
logs.
"""

from __future__ import annotations

import csv
import gzip
import io
import json
import math
import sys
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

STEPS_PER_DOUBLING = 4
SIZES = Path(__file__).with_name("sizes.json")


def read_nasa(file: io.TextIOBase) -> Iterator[tuple[str, int]]:
    """Yield (URL, bytes) of each GET with status 200 in the NASA Kennedy log of July 1995."""
    for row in csv.DictReader(file, delimiter="\t", quoting=csv.QUOTE_NONE):
        if row["response"] == "200" and row["method"] == "GET":
            yield row["url"], int(row["bytes"] or 0)


def read_epa(file: io.TextIOBase) -> Iterator[tuple[str, int]]:
    """Yield (URL, bytes) of each GET with status 200 in the EPA log of August 1995."""
    for line in file:
        before, _, after = line.rpartition('" ')
        status, _, size = after.partition(" ")
        words = before.partition('"')[2].split()
        if status == "200" and size.strip().isdigit() and words[:1] == ["GET"]:
            yield words[1], int(size)


def read_cran(file: io.TextIOBase) -> Iterator[tuple[str, int]]:
    """Yield (package, bytes) of each download in the 2012 log of a CRAN CDN mirror."""
    for row in csv.DictReader(file):
        if row["size"].isdigit():
            yield f"{row['r_os']}/{row['package']}_{row['version']}", int(row["size"])


READERS = {"nasa-http-1995": read_nasa, "epa-http-1995": read_epa, "cran-cdn-2012": read_cran}


def bucket_of(size: int) -> int:
    """Round `size` up to its bucket's upper bound, the next power of 2^(1/4)."""
    return math.ceil(2 ** (math.ceil(math.log2(size) * STEPS_PER_DOUBLING) / STEPS_PER_DOUBLING))


def count_sizes(traces: Path, name: str) -> dict[int, int]:
    """Count the distinct objects of one log in each size bucket."""
    largest: dict[str, int] = {}
    (path,) = (traces / name).iterdir()
    with gzip.open(path, "rt", encoding="latin-1", newline="") as file:
        for url, size in READERS[name](file):
            if size > 0:
                largest[url] = max(size, largest.get(url, 0))
    return dict(sorted(Counter(map(bucket_of, largest.values())).items()))


def load_mix(path: Path = SIZES) -> dict[int, float]:
    """Return the fraction of objects in each size bucket, weighting all logs equally."""
    mix: dict[int, float] = {}
    for counts in json.loads(path.read_text()).values():
        total = sum(counts.values())
        for bucket, count in counts.items():
            mix[int(bucket)] = mix.get(int(bucket), 0.0) + count / total / len(READERS)
    return dict(sorted(mix.items()))


if __name__ == "__main__":
    tables = {name: count_sizes(Path(sys.argv[1]), name) for name in READERS}
    print(json.dumps(tables, indent=None).replace("}, ", "},\n"))

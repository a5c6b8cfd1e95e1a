"""Writes a synthetic access log for training."""

from __future__ import annotations

import json
from pathlib import Path
from random import Random


def write_log(file: Path, count: int) -> str:
    """Write a log in which each URL is requested twice. Only search results change."""
    random, lines = Random(0), []
    for number in range(count // 2):
        url = random.choice(["/article?id=", "/search?q="]) + str(number)
        for later in (0, 1):
            size = 5_000 + later * url.startswith("/search")
            line = {"ts": 1e9 + 10 * number + 605 * later, "method": "GET", "url": url}
            lines.append(json.dumps(line | {"status": 200, "bytes": size}))
    file.write_text("\n".join(lines) + "\n")
    return str(file)

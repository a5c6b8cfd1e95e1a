"""Progress messages, raw results in build/out/benchmarks, and tables in docs/benchmarks."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[1]
PAGES: Final = ROOT / "docs" / "benchmarks"
RESULTS_DIRECTORY: Final = ROOT / "build" / "out" / "benchmarks"


def print_progress(text: str) -> None:
    """Print a progress message on stderr, keeping stdout for results."""
    sys.stderr.write(f"{text}\n")


def save_results(name: str, results: Any, folder: Path = RESULTS_DIRECTORY) -> None:
    """Save the raw results of the benchmark `name` as JSON."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.json").write_text(json.dumps(results, indent=1) + "\n", encoding="utf-8")


def load_results(name: str, folder: Path = RESULTS_DIRECTORY) -> Any:
    """Load the saved results of the benchmark `name`, or return None if this host has none."""
    file = folder / f"{name}.json"
    return json.loads(file.read_text(encoding="utf-8")) if file.exists() else None


def write_section(page: str, name: str, text: str) -> None:
    """Replace the text between `<!-- NAME -->` and `<!-- /NAME -->` in a page.

    Raises:
        ValueError: The page lacks one of the markers.
    """
    file, start, end = PAGES / page, f"<!-- {name} -->", f"<!-- /{name} -->"
    before, _, rest = file.read_text(encoding="utf-8").partition(start)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{file} has no section between {start} and {end}")
    file.write_text(f"{before}{start}\n\n{text.strip()}\n\n{end}{after}", encoding="utf-8")

"""Raw figures of the last run on this machine, for benches that measure one part anew.

Owns build/out/benchmarks. What people read is in docs/benchmarks, and the command that made it.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[1]
PAGES: Final = ROOT / "docs" / "benchmarks"
RESULTS_DIRECTORY: Final = ROOT / "build" / "out" / "benchmarks"


def save_results(name: str, results: Any, folder: Path = RESULTS_DIRECTORY) -> None:
    """Stores what the page of this name was made from."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.json").write_text(json.dumps(results, indent=1) + "\n", encoding="utf-8")


def load_results(name: str, folder: Path = RESULTS_DIRECTORY) -> Any:
    """What was stored; None: nothing yet on this machine."""
    file = folder / f"{name}.json"
    return json.loads(file.read_text(encoding="utf-8")) if file.exists() else None

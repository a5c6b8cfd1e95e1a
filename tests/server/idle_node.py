"""A program for test_idle.py: `neurocache` with the lazy imports of the single binary.

The worker regularly writes its modules and the rate of its timers to the file in `IDLE_REPORT`.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import uvloop

from neuro.cli.main import main
from neuro.util import unpacked_program

WINDOW_S = 2


class CountingLoop(uvloop.Loop):
    def __init__(self) -> None:
        super().__init__()
        self._timers = Counter[str]()
        self._began_s = self.time()
        super().call_later(WINDOW_S, self._report)

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        task = asyncio.current_task(self)
        self._timers[task.get_name() if task else getattr(callback, "__qualname__", "other")] += 1
        return super().call_later(delay, callback, *args, context=context)

    def _report(self) -> None:
        file, passed_s = Path(os.environ["IDLE_REPORT"]), self.time() - self._began_s
        rates = {name: count / passed_s for name, count in self._timers.items()}
        file.with_suffix(".new").write_text(json.dumps([rates, list(sys.modules)]))
        file.with_suffix(".new").replace(file)
        self._timers, self._began_s = Counter(), self.time()
        super().call_later(WINDOW_S, self._report)


if __name__ == "__main__":
    uvloop.new_event_loop = CountingLoop
    unpacked_program.is_unpacked = lambda: True
    sys.exit(main())

"""Registry of a node's admission controllers, one per origin, and their shared state.

Baseline latencies are saved to a file, because a node that starts during a traffic surge would
otherwise mistake it for normal load.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
from dataclasses import asdict
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from neuro.overload.admission import Line
from neuro.overload.client_history import Visitors
from neuro.overload.priority import SiteLine
from neuro.overload.verified_bots import SearchEngines
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from pathlib import Path

    from neuro.clock import Clock
    from neuro.engine.access_events import AccessFeed
    from neuro.rules.site_rules import SiteRules

FILE_NAME: Final = "quiet"
SAVE_S: Final = 60.0
KEPT_MAX: Final = 4_096
"""Maximum number of origins in the file, including those not used since the node started."""
_MODES: Final = ("off", "dry-run", "auto")
"""Modes in ascending precedence, for sites that share an origin but configure it differently."""
_log = logging.getLogger("neuro.edge")


class Lines:
    """Per-origin admission controllers of a node, with the client history that they share.

    The controllers work immediately. `start` adds persistence and tracking of returning clients.
    """

    def __init__(self, hash_key: Callable[[bytes], tuple[int, int]], clock: Clock) -> None:
        self._clock = clock
        self.visitors = Visitors(hash_key, clock)
        self._engines = SearchEngines(clock)
        self._lines: dict[str, Line] = {}
        self._modes: dict[str, str] = {}  # Only origins that a site currently uses.
        self._suffering: set[str] = set()
        self._kept: dict[str, list[float]] = {}
        self._file: Path | None = None
        self._task: asyncio.Task[None] | None = None

    def find(self, url: str) -> Line:
        """Return the admission controller for an origin URL, creating it if necessary."""
        line = self._lines.get(url)
        if line is None:
            line = self._lines[url] = Line(url, self._clock)
            line.strain.quiet_s, line.strain.usual_count = self._kept.get(url, (0.0, 0.0))
            line.strain.watch(lambda: self._note_change(url))
        return line

    def make_site(self, rules: SiteRules, urls: Sequence[str]) -> SiteLine:
        """Create the request classifier for a site, and register the site's origin URLs."""
        for url in urls:
            self._want(url, _choose_mode(rules, self._modes.get(url)))
        return SiteLine(rules, [self.find(url) for url in urls], self.visitors, self._engines)

    def install(self, sites: Iterable[tuple[SiteRules, Iterable[str]]]) -> None:
        """Apply the complete list of sites and their origin URLs, closing unused controllers."""
        modes: dict[str, str] = {}
        for rules, urls in sites:
            modes |= {url: _choose_mode(rules, modes.get(url)) for url in urls}
        for url in self._lines.keys() - modes.keys():
            self._lines.pop(url).close()
            self._modes.pop(url, None)
            self._suffering.discard(url)
        for url, mode in modes.items():
            self._want(url, mode)

    def start(self, feed: AccessFeed, data_dir: Path) -> None:
        """Load saved baseline latencies, subscribe to access records and start periodic saving."""
        self._file = data_dir / FILE_NAME
        self._kept = _read(self._file)
        for url in self._lines.keys() & self._kept.keys():
            self._lines[url].strain.quiet_s, self._lines[url].strain.usual_count = self._kept[url]
        feed.subscribe(pick=self._note_answers)
        self._task = keep_running(self._run, "save baseline latencies")

    async def stop(self) -> None:
        """Save the baseline latencies and close all controllers. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
            self._save(self._pack())
        for line in self._lines.values():
            line.close()

    def describe(self) -> dict[str, Any]:
        """Return the overload state of all origins, as served by `GET /api/v1/overload`."""
        origins = [self._describe(self._lines[url], mode) for url, mode in self._modes.items()]
        return {"returning": self.visitors.regular_count, "origins": origins}

    # ------------------------------------------------------------- helpers

    def _want(self, url: str, mode: str) -> None:
        self._modes[url] = mode
        self.find(url).strain.want_line(is_wanted=mode == "auto")

    def _note_change(self, url: str) -> None:
        self._suffering.discard(url)
        if url in self._lines and self._lines[url].strain.is_suffering:
            self._suffering.add(url)

    def _describe(self, line: Line, mode: str) -> dict[str, Any]:
        strain = line.strain
        is_suffering = strain.is_suffering and mode != "off"
        return {
            "url": line.url,
            "mode": mode,
            "overloaded_for_s": strain.now_s() - strain.since_s if is_suffering else None,
            "is_active": strain.is_in_force,
            "baseline_latency_s": strain.quiet_s or None,
            "latency_s": strain.latency_s if strain.answers_per_s else None,
            "responses_per_s": strain.answers_per_s,
            "concurrency_limit": strain.places if strain.is_in_force else None,
            "in_flight": strain.in_flight + strain.engine_in_flight + strain.beside_count,
            "waiting": strain.waiting_count,
            "counts": asdict(line.counts),
        }

    def _note_answers(self, records: bytes) -> bytes:
        if any(mode != "off" for mode in self._modes.values()):
            self.visitors.note_answers(records, is_quiet=not self._suffering)
        return b""

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(SAVE_S)
            await asyncio.to_thread(self._save, self._pack())

    def _pack(self) -> dict[str, list[float]]:
        strains = {url: line.strain for url, line in self._lines.items() if line.strain.quiet_s}
        known = {url: [strain.quiet_s, strain.usual_count] for url, strain in strains.items()}
        idle = {url: row for url, row in self._kept.items() if url not in known}
        return dict(islice((known | idle).items(), KEPT_MAX))

    def _save(self, known: dict[str, list[float]]) -> None:
        """Replace the file atomically, without fsync."""
        if self._file is None or not known or known == self._kept:
            return
        draft = self._file.with_suffix(".new")
        try:
            draft.write_text(json.dumps(known), encoding="utf-8")
            draft.replace(self._file)
        except OSError as error:
            _log.warning(
                "cannot save baseline latencies",
                extra={"file": str(self._file), "reason": error.strerror},
            )
        else:
            self._kept = known


def _choose_mode(rules: SiteRules, of_others: str | None) -> str:
    return max(rules.config.overload.mode, of_others or "off", key=_MODES.index)


def _read(file: Path) -> dict[str, list[float]]:
    """Load saved baselines. Invalid entries are dropped and will be measured again."""
    try:
        known = json.loads(file.read_bytes())
        return {url: row for url, row in known.items() if _is_sound(row)}
    except (OSError, ValueError, AttributeError, TypeError):
        return {}


def _is_sound(row: Sequence[float]) -> bool:
    return len(row) == 2 and all(math.isfinite(each) and each >= 0 for each in row)

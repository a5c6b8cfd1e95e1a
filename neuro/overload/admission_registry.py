"""Registry of a node's admission controllers, one per origin, and their shared state.

Baseline latencies are saved to a file, because a node that starts during a traffic surge would
otherwise mistake it for normal load.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import math
from dataclasses import asdict
from itertools import islice
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from neuro.overload.admission import AdmissionController
from neuro.overload.client_history import ClientHistory
from neuro.overload.priority_classifier import PriorityClassifier
from neuro.overload.status import OverloadCounts
from neuro.overload.verified_bots import BotVerifier
from neuro.telemetry.stat_declarations import copy_stats
from neuro.util.atomic_files import replace_file
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable, Sequence
    from pathlib import Path

    from neuro.engine.access_log_feed import AccessFeed
    from neuro.overload.status import OriginOverload, Overload, OverloadMode, OverloadStats
    from neuro.sites.site_rules import SiteRules
    from neuro.util.clock import Clock

FILE_NAME: Final = "baseline-latency"
SAVE_INTERVAL_S: Final = 60.0
SAVED_ORIGINS_MAX: Final = 4_096
"""Maximum number of origins in the file, including those not used since the node started."""
_MODES: Final = ("off", "dry-run", "auto")
"""Modes in ascending precedence, for sites that share an origin but configure it differently."""
_log = logging.getLogger("neuro.edge")


class AdmissionRegistry(Service):
    """Per-origin admission controllers of a node, with the client history that they share.

    The controllers work immediately. `learn` adds persistence and tracking of returning clients.
    """

    def __init__(self, hash_key: Callable[[bytes], tuple[int, int]], clock: Clock) -> None:
        self._clock = clock
        self.clients = ClientHistory(hash_key, clock)
        self._bots = BotVerifier(clock)
        self._controllers: dict[str, AdmissionController] = {}
        self._classifiers: WeakKeyDictionary[SiteRules, PriorityClassifier] = WeakKeyDictionary()
        self._modes: dict[str, OverloadMode] = {}  # Only origins that a site currently uses.
        self._overloaded: set[str] = set()
        self._saved: dict[str, list[float]] = {}
        self._file: Path | None = None

    def get_controller(self, url: str) -> AdmissionController:
        """Return the admission controller for an origin URL, creating it if necessary."""
        controller = self._controllers.get(url)
        if controller is None:
            controller = self._controllers[url] = AdmissionController(url, self._clock)
            controller.limiter.restore_baselines(*self._saved.get(url, (0.0, 0.0, 0.0)))
            controller.limiter.add_listener(lambda: self._on_state_change(url))
        return controller

    def list_overloaded(self) -> set[str]:
        """Return the URLs of the origins that are overloaded."""
        return set(self._overloaded)

    def add_site(self, rules: SiteRules, urls: Sequence[str]) -> None:
        """Create the request classifier for a site, and register the site's origin URLs."""
        for url in urls:
            self._set_mode(url, _choose_mode(rules, self._modes.get(url)))
        self._classifiers[rules] = PriorityClassifier(
            rules, [self.get_controller(url) for url in urls], self.clients, self._bots
        )

    def get_classifier(self, rules: SiteRules) -> PriorityClassifier:
        """Return the request classifier of a site that has been added."""
        return self._classifiers[rules]

    def install(self, sites: Iterable[tuple[SiteRules, Iterable[str]]]) -> None:
        """Update the origins' admission controllers to match a new configuration.

        Each origin gets the protection mode of the sites that use it, and controllers of unused
        origins are closed.

        Args:
            sites: The rules and origin URLs of every configured site.
        """
        modes: dict[str, OverloadMode] = {}
        for rules, urls in sites:
            modes |= {url: _choose_mode(rules, modes.get(url)) for url in urls}
        for url in self._controllers.keys() - modes.keys():
            self._controllers.pop(url).close()
            self._modes.pop(url, None)
            self._overloaded.discard(url)
        for url, mode in modes.items():
            self._set_mode(url, mode)

    @contextlib.asynccontextmanager
    async def learn(self, feed: AccessFeed, data_dir: Path) -> AsyncIterator[None]:
        """Track returning clients, and keep the baseline latencies in a file until the exit."""
        self._file = data_dir / FILE_NAME
        self._saved = _read(self._file)
        for url in self._controllers.keys() & self._saved.keys():
            self._controllers[url].limiter.restore_baselines(*self._saved[url])
        feed.subscribe(pick=self._record_responses)
        async with run_tasks(self._run):
            yield
        self._save(self._pack())

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        for controller in self._controllers.values():
            controller.close()

    def describe(self) -> Overload:
        """Return the overload state of all origins, as served by `GET /api/v1/overload`."""
        origins = [
            self._describe(self._controllers[url], mode) for url, mode in self._modes.items()
        ]
        return {"returning": self.clients.returning_count, "origins": origins}

    def stats(self) -> OverloadStats:
        """Return the overload state and the number of shed requests, as input for metrics."""
        return {**self.describe(), "shed": self.clients.shed_count}

    # ------------------------------------------------------------- helpers

    def _set_mode(self, url: str, mode: OverloadMode) -> None:
        self._modes[url] = mode
        self.get_controller(url).limiter.set_enforcement(is_enabled=mode == "auto")

    def _on_state_change(self, url: str) -> None:
        self._overloaded.discard(url)
        if url in self._controllers and self._controllers[url].limiter.is_overloaded:
            self._overloaded.add(url)

    def _describe(self, controller: AdmissionController, mode: OverloadMode) -> OriginOverload:
        limiter = controller.limiter
        is_overloaded = limiter.is_overloaded and mode != "off"
        return {
            "url": controller.url,
            "mode": mode,
            "overloaded_for_s": limiter.now_s() - limiter.since_s if is_overloaded else None,
            "is_active": limiter.is_enforced,
            "baseline_latency_s": limiter.baseline_latency_s or None,
            "page_baseline_s": limiter.page_baseline_s or None,
            "latency_s": limiter.latency_s if limiter.responses_per_s else None,
            "responses_per_s": limiter.responses_per_s,
            "concurrency_limit": limiter.limit if limiter.is_enforced else None,
            "in_flight": limiter.in_flight + limiter.engine_in_flight + limiter.overflow_count,
            "waiting": limiter.waiting_count,
            "counts": copy_stats(OverloadCounts, asdict(controller.counts)),
        }

    def _record_responses(self, records: bytes) -> bytes:
        if any(mode != "off" for mode in self._modes.values()):
            self.clients.record_responses(records, is_normal_load=not self._overloaded)
        return b""

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            await asyncio.to_thread(self._save, self._pack())

    def _pack(self) -> dict[str, list[float]]:
        limiters = {
            url: controller.limiter
            for url, controller in self._controllers.items()
            if controller.limiter.baseline_latency_s
        }
        known = {
            url: [limiter.baseline_latency_s, limiter.baseline_in_flight, limiter.page_baseline_s]
            for url, limiter in limiters.items()
        }
        idle = {url: row for url, row in self._saved.items() if url not in known}
        return dict(islice((known | idle).items(), SAVED_ORIGINS_MAX))

    def _save(self, known: dict[str, list[float]]) -> None:
        """Replace the file atomically, without fsync."""
        if self._file is None or not known or known == self._saved:
            return
        try:
            replace_file(self._file, json.dumps(known).encode(), is_durable=False)
        except OSError as error:
            _log.warning(
                "cannot save baseline latencies",
                extra={"file": str(self._file), "reason": error.strerror},
            )
        else:
            self._saved = known


def _choose_mode(rules: SiteRules, other_mode: OverloadMode | None) -> OverloadMode:
    return max(rules.config.overload.mode, other_mode or "off", key=_MODES.index)


def _read(file: Path) -> dict[str, list[float]]:
    """Load saved baselines. Invalid entries are dropped and will be measured again."""
    try:
        known = json.loads(file.read_bytes())
        return {url: row for url, row in known.items() if _is_valid(row)}
    except (OSError, ValueError, AttributeError, TypeError):
        return {}


def _is_valid(row: Sequence[float]) -> bool:
    return len(row) == 3 and all(math.isfinite(each) and each >= 0 for each in row)

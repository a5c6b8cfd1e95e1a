"""Turns a node's access log records into likely next URLs, each with its probability.

This combines stages 1 to 4 of prediction: sessions, click counts, candidate URLs and GPT-2.
"""

from __future__ import annotations

import secrets
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.access_log_feed import isolate_failure
from neuro.engine.cpu_budget import Level
from neuro.features.learning.candidates.page_reader import PageReader
from neuro.features.learning.counts.table_file import TableFile
from neuro.features.learning.gpt.active_model import ActiveModel
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.gpt.switch import ModelSwitch
from neuro.features.learning.sessions.object_reader import ObjectReader
from neuro.features.learning.site_loads import SiteLoads
from neuro.util.scaled_clock import get_time_scale

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from neuro.edge.parsing.parser import Parser
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.engine.settings import PredictionSettings
    from neuro.features.learning.status.prediction import Accuracy

FAIRNESS_S: Final = 1.0
"""The interval at which the predictor ends idle sessions, checks its model, and determines how much
of the CPU time for learning each site uses.
"""


class Predictor:
    """Predicts the URLs that clients request next, from their sessions, the click counts and GPT-2.

    Use it only on the event loop.
    """

    def __init__(
        self,
        settings: PredictionSettings,
        slab: native.Slab,
        cpu: CpuBudget,
        parser: Parser,
        name_site: Callable[[bytes], str],
        on_read: Callable[[native.Url, int, bytes], None] = lambda *_: None,
    ) -> None:
        """Create a predictor that has learned nothing yet.

        Args:
            name_site: Returns the name of the configured site for a cache key.
            on_read: Receives the URL, the handle and the stored headers of each new public object.
        """
        excluded = settings.patterns.exclude or ()
        directory = settings.models
        self.is_enabled = settings.config.next_pages
        navigation = native.Navigation(settings.table_bytes, settings.horizon_s, get_time_scale())
        navigation.with_cookies = settings.patterns.cookies
        navigation.seed = secrets.randbits(64)
        self.navigation = navigation
        self.objects = ObjectReader(slab, navigation.urls, excluded, name_site, on_read)
        self.documents = PageReader(slab, navigation, self.objects, parser, excluded)
        self.model = ActiveModel(ModelStore(directory) if directory else None)
        self._switch = ModelSwitch(navigation, self.model.name)
        self.file = TableFile(directory if self.is_enabled else None, navigation.urls, self.objects)
        self.loads = SiteLoads(cpu, navigation.urls, name_site)
        navigation.is_image = self.objects.is_image
        self._cpu = cpu
        self._reviewed_s = 0.0

    def read_records(self, records: bytes) -> None:
        """Learn from a block of access log records: update the clients' sessions and the click
        counts, and collect the URLs that may follow each request.
        """
        if self.is_enabled and records:
            load = self._cpu.get_load()
            self.navigation.set_load(load.level, load.share, load.view_share)
            self.navigation.read_records(records, self._read_object, self._parse_served)
            self.file.is_unsaved = True

    def predict_page_views(self) -> Iterator[None]:
        """Run GPT-2 on the new page views, and collect the next pages that are likely enough to
        prefetch. Yields after each batch, so that other work can run.
        """
        page_views = self.navigation.pop_page_views()
        yield from self.model.predict_in_steps(page_views)
        self.navigation.use_predictions(page_views)

    def pop_candidates(self) -> list[native.Candidate]:
        """Return and clear the URLs that were predicted since the last call, as candidates for a
        prefetch from the origin.
        """
        return self.navigation.prefetch.pop_all()

    def maintain(self, now_s: float) -> Iterator[None]:
        """Do the predictor's periodic work, at most once per second, yielding between steps.

        This ends idle sessions, loads a newly activated model, chooses between that model and the
        hand-written formula, and updates the load level of each site.
        """
        if abs(now_s - self._reviewed_s) < FAIRNESS_S:
            return
        self._reviewed_s = now_s
        while self.navigation.end_sessions(now_s):
            yield
        if self.is_enabled:
            self.model.refresh()
            self._switch.review(self.model.name)
        if self._cpu.get_load().level > Level.LOW:
            self.loads.review(now_s)

    def describe(self) -> Accuracy:
        """Return the size of the predictor's URL table, and how often it has predicted the next
        page correctly, as JSON data.
        """
        navigation = self.navigation
        scores = navigation.scores
        clicks = max(1, round(navigation.clicks))
        views = max(1, scores.views)
        is_model_deciding = navigation.may_model_decide and bool(self.model.name)
        return {
            "urls": len(navigation.urls),
            "table_bytes": navigation.urls.size_bytes,
            "clicks": round(navigation.clicks),
            "recall": scores.chosen_used / clicks,
            "rule_recall": scores.rule_used / clicks,
            "pages_per_view": scores.chosen_sent / views,
            "rule_pages_per_view": scores.rule_sent / views,
            "model_share": scores.model_clicks / clicks,
            "predictor": "model" if is_model_deciding else "rule",
            "recent_gain": self._switch.recent_gain,
            "model": self.model.describe(),
        }

    def _read_object(self, handle: int) -> native.Url | None:
        with isolate_failure:
            return self.objects.read(handle)
        return None

    def _parse_served(self, url: native.Url, handle: int, client: int) -> None:
        had_links = url.link_count > 0
        predict = partial(self.navigation.use_references, client, url, had_links)
        with isolate_failure:
            self.documents.parse(url, handle, was_served=True)
            self.documents.call_when_parsed(handle, predict)

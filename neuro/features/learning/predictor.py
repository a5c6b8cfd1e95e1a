"""Stages 1 to 4 of prediction on a node: from access records to candidates with probabilities."""

from __future__ import annotations

import secrets
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.access_log_feed import isolate_failure
from neuro.engine.cpu_budget import find_fair_share
from neuro.features.learning.candidates.page_reader import PageReader
from neuro.features.learning.counts.table_file import TableFile
from neuro.features.learning.gpt.active_model import ActiveModel
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.sessions.object_reader import ObjectReader
from neuro.util.scaled_clock import get_time_scale

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from neuro.edge.parsing.parser import Parser
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.engine.settings import PredictionSettings
    from neuro.features.learning.status.prediction import Accuracy

FAIRNESS_S: Final = 1.0
"""Interval at which the sites that are within their fair share are determined."""
REDUCED_VISITS: Final = 2
"""Earlier visits without which reduced learning does not parse a page."""
_PROTECTED_SHARE: Final = 0.9


class Predictor:
    """A node's sessions, counts, candidates and model. Use it only on the event loop."""

    def __init__(
        self,
        settings: PredictionSettings,
        slab: native.Slab,
        cpu: CpuBudget,
        parser: Parser,
        name_site: Callable[[bytes], str],
        on_read: Callable[[native.Url, bytes], None] = lambda *_: None,
    ) -> None:
        """Create the stages. `ObjectReader` describes `name_site` and `on_read`."""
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
        self.file = TableFile(directory if self.is_enabled else None, navigation.urls, self.objects)
        self._cpu = cpu
        self._reviewed_s = 0.0

    def read_records(self, records: bytes, *, is_busy: bool = False) -> None:
        """Update the sessions and counts, and collect the candidates of each request."""
        if self.is_enabled and records:
            navigation = self.navigation
            cpu = self._cpu
            navigation.is_busy = is_busy
            navigation.may_skip_miss = self.objects.is_image if cpu.is_reduced else None
            navigation.set_allowances(cpu.get_allowance(), cpu.get_allowance(is_protected=True))
            navigation.read_records(records, self._read_object, self._parse_served)
            self.file.is_unsaved = True

    def is_skipped(self, key: bytes) -> bool:
        """Whether the CPU budget postpones the work on a page until more clients have viewed it."""
        if not (self.is_enabled and self._cpu.is_reduced):
            return False
        url = self.objects.find(key)
        return url is None or url.visits <= REDUCED_VISITS

    def predict_page_views(self) -> Iterator[None]:
        """Run GPT-2 on the new page views in steps, and collect their prefetch candidates."""
        page_views = self.navigation.pop_page_views()
        yield from self.model.predict_in_steps(page_views)
        self.navigation.use_predictions(page_views)

    def pop_candidates(self) -> list[native.Candidate]:
        """Return all new candidates for origin prefetch."""
        return self.navigation.prefetch.pop_all()

    def maintain(self, now_s: float) -> Iterator[None]:
        """End idle sessions in steps, follow the selected model, and find the sites to protect."""
        if abs(now_s - self._reviewed_s) < FAIRNESS_S:
            return
        self._reviewed_s = now_s
        while self.navigation.end_sessions(now_s):
            yield
        if self.is_enabled:
            self.model.refresh()
        if not self._cpu.get_allowance().has_spare:
            self._protect_sites()

    def _protect_sites(self) -> None:
        """Mark the sites that need less than their fair share of work, and start a new interval."""
        sites = self.navigation.urls.list_sites()
        demands = [site.offered_work for site in sites if site.offered_work]
        share = find_fair_share(demands, sum(site.done_work for site in sites))
        for site in sites:
            site.is_protected = site.offered_work < _PROTECTED_SHARE * share
            site.offered_work = site.done_work = 0

    def describe(self) -> Accuracy:
        """Return the size of the tables, and how well the next page was predicted."""
        navigation = self.navigation
        clicks = max(1, round(navigation.clicks))
        return {
            "urls": len(navigation.urls),
            "table_bytes": navigation.urls.size_bytes,
            "clicks": round(navigation.clicks),
            "recall": navigation.model_hits / clicks,
            "rule_recall": navigation.rule_hits / clicks,
            "model_share": navigation.model_clicks / clicks,
            "model": self.model.describe(),
        }

    def _read_object(self, handle: int) -> native.Url | None:
        with isolate_failure:
            return self.objects.read(handle)
        return None

    def _parse_served(self, url: native.Url, handle: int, client: int) -> None:
        if url.is_document and url.visits < REDUCED_VISITS and self._cpu.is_reduced:
            return
        had_links = url.link_count > 0
        predict = partial(self.navigation.use_references, client, url, had_links)
        with isolate_failure:
            self.documents.parse(url, handle, was_served=True)
            self.documents.call_when_parsed(handle, predict)

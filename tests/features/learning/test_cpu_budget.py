"""Learning stays within its CPU budget, gives up GPT-2 before clients, and is fair."""

from __future__ import annotations

from collections import Counter
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from neuro import native
from neuro.edge.parsing.parser import Parser
from neuro.engine import cpu_budget
from neuro.engine.access_log_feed import RECORD
from neuro.engine.cpu_budget import CpuBudget, find_fair_share
from neuro.engine.settings import PredictionSettings
from neuro.features.learning.predictor import Predictor
from tests.support.manual_clock import ManualClock
from tests.support.navigation import KeyHasher

OPEN = 8
CORES = 0.5
RULE_COST_S, MODEL_COST_S = 0.005, 0.02
"""The cost of a page view on a very slow host, which can process 100 or 25 per second."""


class Node:
    """A predictor whose CPU time is computed, with two sites of a few pages."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock, self.cpu, self.random = clock, CpuBudget(CORES), Random(0)
        slab: Any = KeyHasher()
        self.predictor = Predictor(
            PredictionSettings(), slab, self.cpu, Parser(self.cpu), lambda key: key[7:8].decode()
        )
        self.predictor.model = SimpleNamespace(refresh=lambda: None)  # type: ignore[assignment]
        self.pages = {site: [self._add(site, page) for page in range(4)] for site in "ab"}

    def _add(self, site: str, number: int) -> native.Url:
        url = self.predictor.objects.add(f"http://{site}.test/{number}".encode(), is_document=True)
        url.add_object(1, 0, 0)
        for client in (1, 2):
            self.predictor.navigation.record(client, url, 0)
        return url

    def run(self, rates: dict[str, int], flood: int = 0) -> dict[str, Counter[str]]:
        """Send page views of new clients for 60 s, and count how the last 30 s were predicted.

        Args:
            flood: Further page views per second on site `b`, all from one client.
        """
        counts = {name: Counter[str]() for name in (*rates, "flood")}
        for tick in range(120):
            self.clock.advance_ms(500)
            self.predictor.navigation.pop_page_views()
            for name, rate in (*rates.items(), ("flood", flood)):
                views = []
                for number in range(rate // 2):  # In a batch, the predictor would skip some views.
                    self.predictor.read_records(self._make_record(name, number))
                    views += self.predictor.navigation.pop_page_views()
                for view in views:
                    self.cpu.charge(MODEL_COST_S if view.has_inputs else RULE_COST_S)
                    counts[name]["model" if view.has_inputs else "rule"] += tick >= 60
            list(self.predictor.maintain(self.clock.wall_ms() / 1_000))
        return counts

    def _make_record(self, name: str, number: int) -> bytes:
        client = 7 if name == "flood" else self.random.getrandbits(64)
        key_hash = self.pages.get(name, self.pages["b"])[number % 4].key_hash.to_bytes(16, "little")
        return RECORD.pack(self.clock.wall_ms() * 1_000, key_hash, client, 0, 1, 0, 200, 0, OPEN, 0)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    clock = ManualClock()
    monkeypatch.setattr(cpu_budget, "monotonic", lambda: clock.monotonic_ms() / 1_000)
    return Node(clock)


def test_every_view_gets_the_model_within_the_budget(node: Node) -> None:
    assert +node.run({"a": 20})["a"] == {"model": 600}


def test_learning_is_reduced_only_while_it_is_busy_with_a_full_cache(node: Node) -> None:
    for rate, is_cache_full, is_reduced in ((20, False, False), (20, True, True), (2, True, False)):
        node.cpu.is_cache_full = is_cache_full
        assert +node.run({"a": rate})["a"] == {"model": 30 * rate}
        assert node.cpu.is_reduced == is_reduced


def test_hand_rule_replaces_the_model_before_any_client_is_dropped(node: Node) -> None:
    counts = node.run({"a": 60})["a"]
    assert counts.total() == 60 * 30
    assert 0 < counts["model"] < counts["rule"]


def test_work_settles_at_the_budget_and_sampling_ends_with_the_load(node: Node) -> None:
    counts = node.run({"a": 200})["a"]
    assert counts["model"] == 0
    assert counts["rule"] == pytest.approx(30 * CORES / RULE_COST_S, rel=0.1)
    assert +node.run({"a": 10})["a"] == {"model": 300}


def test_flooded_site_takes_nothing_from_a_quiet_one(node: Node) -> None:
    counts = node.run({"a": 8, "b": 300})
    assert +counts["a"] == {"model": 240}
    assert counts["b"]["model"] == 0


def test_flooding_client_takes_nothing_from_others_on_its_site(node: Node) -> None:
    assert +node.run({"b": 16}, flood=600)["b"] == {"model": 480}


def test_fair_share_gives_what_small_consumers_leave_to_the_large_ones() -> None:
    assert find_fair_share([100, 1, 50, 3], 24) == 10
    assert find_fair_share([2, 5], 100) == 5


def test_nested_blocks_are_charged_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_budget, "thread_time", iter([1.0, 3.0]).__next__)
    with (cpu := CpuBudget()), cpu:
        pass
    assert cpu.spent_s == 2


def test_counts_shrink_gradually_to_a_lower_limit(node: Node) -> None:
    navigation, sizes = node.predictor.navigation, []
    for number in range(4_000):
        node.predictor.objects.add(b"http://a.test/%d.png" % number, is_document=False)
        if number >= 3_000:
            navigation.limit_growth(3 << 19)
            sizes.append(navigation.urls.size_bytes)
    assert sizes[5] > 1.5 * 2**20
    assert sizes[-1] == pytest.approx(2**20, rel=0.01)
    assert node.predictor.objects.find(b"http://a.test/0") is not None

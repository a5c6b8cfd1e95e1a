"""The measure and the table of the benchmark with real applications, with a fake clock and site."""

from __future__ import annotations

from typing import Any

import pytest

from bench import applications
from bench.applications import Result, measure_delays_s, read_page_ttl_s
from tests.applications.editors import Change


class FakeSite:
    """A clock, and a cache that replaces each page at a given time."""

    def __init__(self, replaced_s: dict[str, float]) -> None:
        self._replaced_s = replaced_s
        self._now_s = 100.0

    def time(self) -> float:
        return self._now_s

    def sleep(self, duration_s: float) -> None:
        self._now_s += duration_s

    def read_origin(self, path: str) -> str:
        return "new"

    def read_view(self, path: str) -> str:
        return "new" if self._now_s >= self._replaced_s[path] else "old"


def test_change_has_appeared_when_its_page_and_the_front_page_are_current(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site: Any = FakeSite({"/": 110, "/new/": 0, "/edited/": 129})
    monkeypatch.setattr(applications, "time", site)
    changes = [Change("post", "/new/", saved_s=95), Change("edit", "/edited/", saved_s=100)]
    assert measure_delays_s(site, changes) == {"post": 15, "edit": 30}


def test_change_that_never_appears_fails_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    site: Any = FakeSite({"/": 0, "/edited/": 10_000})
    monkeypatch.setattr(applications, "time", site)
    with pytest.raises(TimeoutError, match="/edited/"):
        measure_delays_s(site, [Change("edit", "/edited/", saved_s=100)])


def test_rows_have_the_recipes_ttl_and_the_order_of_the_header() -> None:
    node = {"scheduled post": 2.2, "deployment": 3.0, "edit": 0.9}
    nginx = {"scheduled post": 302.0, "deployment": 303.0, "edit": 301.0}
    assert Result("Blog", read_page_ttl_s("wordpress"), 9.6, node, nginx).render().splitlines() == [
        "| Blog | **NeuroCache** | 10 s | 1 s | 2 s | 3 s |",
        "| | nginx, TTL 10 min | on first view | 301 s | 302 s | 303 s |",
    ]

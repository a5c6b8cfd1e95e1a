"""Marks the benchmarks for `make test-release`, which runs each once as a smoke test."""

from __future__ import annotations

import pytest


def pytest_ignore_collect(config: pytest.Config) -> bool | None:
    """Do not import the benchmarks for the suites that leave them out."""
    return config.option.markexpr in ("not extended", "extended and not release") or None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark every item below this directory."""
    item.add_marker("extended")
    item.add_marker("release")

"""Engine fixture with default limits. Files that need other limits define their own `driver`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.engine.engine_driver import EngineDriver


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as running:
        yield running

"""Steps the wall clock of a real node, through a preloaded library."""

from __future__ import annotations

import struct
from pathlib import Path

import pytest

from tests.support.preload import build_library

DAY_S = 86_400


@pytest.fixture
def clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file that sets the clocks of nodes that are started from here on."""
    library = build_library(Path(__file__).with_name("stepped_clock.c"), tmp_path)
    control = tmp_path / "clock"
    control.write_bytes(bytes(16))
    monkeypatch.setenv("STEPPED_CLOCK", str(control))
    monkeypatch.setenv("LD_PRELOAD", str(library))
    return control


def step(control: Path, *, wall_s: int, passed_s: int = 0) -> None:
    with control.open("r+b", buffering=0) as file:
        file.write(struct.pack("<qq", wall_s, passed_s))

"""Tests that cached responses age correctly when the wall clock is stepped."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.support.node_process import request, running_origin, served
from tests.support.stepped_clock import DAY_S, clock, step

__all__ = ["clock"]  # A fixture.


@pytest.mark.slow
def test_ages_and_lifetimes_survive_a_wall_clock_that_steps(tmp_path: Path, clock: Path) -> None:
    with running_origin() as origin:
        words = ("--origin", origin.url, "--no-cluster")
        with served(tmp_path, *words) as node:

            def age(path: str) -> int:
                status, fields, _ = request(node.edge, "GET", path, headers={"Host": "site.test"})
                assert (status, "age" in fields) == (200, True), fields
                return int(fields["age"])

            sent_s = time.monotonic()
            assert 0 <= age("/a") <= 1 + time.monotonic() - sent_s  # Ages count whole seconds.
            for wall_s in (DAY_S, -DAY_S, 40 * 365 * DAY_S, 0):
                step(clock, wall_s=wall_s)
                assert 0 <= age("/a") < 50
                assert len(origin.requests) == 1
            step(clock, wall_s=-DAY_S, passed_s=50)
            assert 50 <= age("/a") < 60
            assert len(origin.requests) == 1
            # It has a minute, whatever the date is.
            step(clock, wall_s=-DAY_S, passed_s=61)
            assert age("/a") < 50
            assert len(origin.requests) == 2
            step(clock, wall_s=-61, passed_s=61)  # as the origin's
            assert age("/b") < 50
            step(clock, wall_s=DAY_S, passed_s=61)
            age("/b")
            node.process.terminate()
            node.wait()
        with served(tmp_path, *words) as node:
            assert age("/b") < 50
            assert len(origin.requests) == 3

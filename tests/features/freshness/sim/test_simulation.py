"""Seeds of the simulator, and proof that its checkers notice broken rules."""

from __future__ import annotations

import os
import subprocess
import sys
from math import inf
from typing import TYPE_CHECKING, Any

import pytest

from neuro.features.freshness.rules import sweeps
from neuro.features.freshness.rules.plan import SitePlan
from neuro.features.freshness.sending.budget import OriginBudget
from neuro.features.freshness.sending.pace import Pace
from neuro.features.freshness.sending.pause import Pause
from neuro.features.freshness.watching import site_report
from neuro.features.freshness.watching.histories import Histories
from neuro.features.freshness.watching.relay import Relay
from tests.features.freshness.sim.actors import simulate
from tests.features.freshness.sim.report import describe_run
from tests.features.freshness.sim.scenario import DAY_SEEDS
from tests.features.freshness.sim.scripts import SCRIPTS

if TYPE_CHECKING:
    from collections.abc import Iterable

pytestmark = pytest.mark.real_deadlines

SEEDS_PER_TEST = 50
LARGE_SITE: dict[str, Any] = {
    "page_count": 2_000,
    "render_s": 0.3,
    "has_numeric_menu": False,
    "is_extended": False,
}
RETURNING_NODE: dict[str, Any] = {
    "node_count": 3,
    "region_count": 1,
    "faults": ("crash",),
    "page_count": 8,
    "neighbor_count": 0,
    "ttl_s": 3_600,
    "quiet_s": 10,
    "change_count": 2,
    "editing_s": 0,
}
SPECIAL_CASES = {
    62: "a cached redirect at an unlisted URL",
    110: "a new stylesheet in a region whose version is the time",
    178: "a withdrawal during a failover",
    201: "a withdrawal during a restart",
    246: "a failed check amid forged saves",
    559: "slow searches on a site without a sitemap",
    709: "a withdrawal while clients invent a host",
    884: "slow probes for forged saves",
    1_054: "a front page that is invalidated during each probe",
    1_083: "an invented port after a restart",
    1_469: "an edit between two renderings, after their limit",
    1_998: "one edit between the renderings of two pages",
    2_206: "slow probes amid a sweep of 40 s",
    3_135: "a ban of a page's first check after a restart, amid sweeps",
    3_218: "a client's 304 between a failed check and its retry",
    3_667: "a save during a ban",
    5_482: "a withdrawal that is undone between two probes",
    6_018: "a second change of a number during the repeat of a sweep",
    6_053: "the second visitor of an expired page while others wait",
    6_054: "a failover of a site with a wildcard host and without visitors",
    7_562: "a probe of 6 slow files amid a sweep of 33 s",
    8_185: "the return of a watcher during a sweep",
    9_419: "a change of a number just after a sweep's first pages",
}
"""The seeds that have each required a rule. A change of the simulator's choices renumbers them."""


def expect_promise(seeds: Iterable[int], **choices: Any) -> None:
    for seed in seeds:
        world = simulate(seed, **choices)
        assert not world.checkers.violations, describe_run(world)


@pytest.mark.parametrize("seed", range(4))
def test_promise_holds(seed: int) -> None:
    expect_promise([seed])


@pytest.mark.slow
@pytest.mark.parametrize("name", SCRIPTS)
def test_script_passes(name: str) -> None:
    world = SCRIPTS[name].play(seed=0)
    assert not world.checkers.violations, describe_run(world, script=name)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 6 * SEEDS_PER_TEST, SEEDS_PER_TEST))
def test_promise_holds_for_many_seeds(first: int) -> None:
    expect_promise(range(first, first + SEEDS_PER_TEST))


@pytest.mark.slow
@pytest.mark.parametrize("seed", SPECIAL_CASES)
def test_promise_holds_in_a_special_case(seed: int) -> None:
    expect_promise([seed], is_extended=False)


@pytest.mark.slow
def test_returning_node_learns_the_cutoffs_before_it_has_opened_its_sites() -> None:
    expect_promise([46], **RETURNING_NODE)


@pytest.mark.slow
def test_promise_holds_for_thousands_of_pages() -> None:
    expect_promise(range(6), **LARGE_SITE)


@pytest.mark.slow
def test_checkers_notice_an_old_menu_on_a_large_site(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SitePlan, "_record_site_wide_change", _do_nothing)
    assert any(simulate(seed, **LARGE_SITE).checkers.violations for seed in range(6))


@pytest.mark.slow
def test_promise_holds_after_a_day() -> None:
    expect_promise([DAY_SEEDS - 1])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [178, 4_248], ids=["failover", "related sites"])
def test_seed_repeats_its_run_whatever_the_hash_seed(seed: int) -> None:
    command = [sys.executable, "-m", __package__, f"--seed={seed}", "--trace"]
    traces = {
        subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": each}, text=True)
        .rpartition(";")[0]  # Without the CPU time.
        for each in "123"
    }  # fmt: skip
    assert len(traces) == 1


def _do_nothing(*_: object) -> None:
    pass


MUTANTS: dict[str, tuple[str, Any, str, Any]] = {
    "differences are no sign": ("deadline", sweeps.Sweeps, "record_difference", _do_nothing),
    "hints are lost": ("deadline", Relay, "report_hint", _do_nothing),
    "the cutoffs do not advance": ("deadline", SitePlan, "_advance_cutoffs", _do_nothing),
    "nodes forget the cutoffs": ("deadline", Histories, "merge", _do_nothing),
    "the sitemap is ignored": ("hits", SitePlan, "record_sitemap", lambda *_: iter(())),
    "a restart expires all files": ("hits", SitePlan, "_is_change_open", True),
    "no pace": ("origin", Pace, "find_start_s", lambda *_: -inf),
    "no pause": ("origin", Pause, "find_remaining_s", lambda *_: 0.0),
    "checks are free": ("status", OriginBudget, "charge", _do_nothing),
    "the status omits the sweep": ("status", site_report, "_estimate_delay", lambda _: (35, "")),
}
"""Each has the checker that must notice it, and the attribute to replace."""


@pytest.mark.slow
@pytest.mark.parametrize("name", MUTANTS)
def test_checkers_notice_a_broken_rule(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    checker, owner, attribute, replacement = MUTANTS[name]
    monkeypatch.setattr(owner, attribute, replacement)
    violations = (each for seed in range(300) for each in simulate(seed).checkers.violations)
    assert any(each.checker == checker for each in violations)

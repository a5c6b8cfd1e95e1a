"""Runs http-cache-tests against a real node under both profiles, one of them over HTTP/3.

The first run downloads 100 kB from the npm registry into build/out.
"""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.engine.conformance.known_failures import ALWAYS, MISSES
from tests.engine.conformance.report import count_passed, missed, score
from tests.engine.conformance.suite import HTTP1, Row, SuiteUnavailable, install, run_on_node
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

GATE = {"strict": "h3", "permissive": HTTP1}
"""One protocol per profile. `python -m tests.engine.conformance` runs all combinations."""


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[Row]]:
    try:
        root = install()
    except (SuiteUnavailable, OSError) as error:
        if os.environ.get("NEUROCACHE_REQUIRE_ALL") == "1":
            pytest.fail(f"the public cache suite is not here: {error}", pytrace=False)
        pytest.skip(f"the public cache suite is not here, so this is not tested: {error}")
    scratch = tmp_path_factory.mktemp("conformance")
    with ThreadPoolExecutor() as pool:
        futures = {
            profile: pool.submit(run_on_node, scratch / profile, profile, protocol, root)
            for profile, protocol in GATE.items()
        }
        return {profile: future.result() for profile, future in futures.items()}


@pytest.mark.parametrize("profile", MISSES)
def test_failures_match_the_known_failures(runs: dict[str, list[Row]], profile: str) -> None:
    found = {row.id: f"{row.result}: {row.detail}" for row in missed(runs[profile])}
    reasons = MISSES[profile]
    assert {test: text for test, text in found.items() if test not in reasons} == {}
    assert set(reasons) - set(found) == set(), "these pass by now: take them off the list"


def test_a_permissive_site_passes_all_that_can_be_passed(runs: dict[str, list[Row]]) -> None:
    passed, count = count_passed(runs["permissive"], "required")
    assert count == 165
    assert passed == count - sum(test.startswith(("stale-close-", "age-parse-")) for test in ALWAYS)
    passed, count = count_passed(runs["permissive"], "optimal")
    assert count == 95
    assert passed >= 90


@pytest.mark.parametrize(("profile", "protocol"), GATE.items())
def test_report_matches_this_run(runs: dict[str, list[Row]], profile: str, protocol: str) -> None:
    page = (ROOT / "docs/benchmarks/conformance.md").read_text(encoding="utf-8")
    assert score(profile, protocol, runs[profile]) in page, (
        "run: python -m tests.engine.conformance --write"
    )

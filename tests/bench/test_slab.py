"""The slab benchmark: statistics on known input, size distribution and one tiny real run."""

from __future__ import annotations

import subprocess
import sys

import pytest

from bench.policy import traces
from bench.slab import hits
from bench.slab.run import check_targets, metadata_bytes, summarize
from bench.slab.sizes import bucket_of, load_mix
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow


def results(slab_ns: float, lookup_ns: float, index_bytes: float) -> dict[str, object]:
    def pair(name: str, wall_ns: float) -> dict[str, object]:
        return {
            "contender": name,
            "size_limit": 1024,
            "threads": 1,
            "wall_ns_per_pair": wall_ns,
            "refused": 0,
        }

    lookup = {"header_bytes": 80, "index_bytes": index_bytes, "side_bytes": 1.0}
    return {
        "pairs": [pair("slab", slab_ns), pair("slab", 3 * slab_ns), pair("glibc", 30.0)],
        "lookups": [{**lookup, "batched": {"cpu_ns": lookup_ns}, "bare_loads_ns": 90.0}],
    }


def test_target_applies_to_the_slab_median() -> None:
    good = results(10, 99, 15)
    assert summarize(good) == {(1024, 1): {"slab": 20.0, "glibc": 30.0}}
    assert check_targets(good, summarize(good)) == []


@pytest.mark.parametrize("measurements", [(15, 99, 15), (10, 100, 15), (10, 99, 19.5)])
def test_each_missed_target_is_reported(measurements: tuple[float, float, float]) -> None:
    bad = results(*measurements)
    assert len(check_targets(bad, summarize(bad))) == 1
    assert metadata_bytes(bad["lookups"][0]) == 81 + measurements[2]  # type: ignore[index]


def test_mix_is_a_distribution_over_buckets() -> None:
    mix = load_mix()
    assert sum(mix.values()) == pytest.approx(1)
    assert list(mix) == sorted(mix)
    assert all(bucket_of(size - 1) == size for size in mix)


def test_tiny_run_prints_every_table() -> None:
    command = [sys.executable, "-m", "bench.slab.run", "--tiny"]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=250, check=False
    )
    assert done.returncode == 0, done.stderr
    for heading in (
        "allocate/free pair",
        "Lookups in a cache of 20,000",
        "Metadata",
        "Small cache fills",
    ):
        assert heading in done.stdout


def test_replay_through_a_slab_is_compared_with_the_simulator() -> None:
    rows = hits.measure(traces.generated("zipf", 3000, 400), ["gdsf"])
    assert [row.arena_mib for row in rows] == sorted({row.arena_mib for row in rows})
    assert all(0 < row.slab.objects < 1 and 0 < row.simulator.bytes < 1 for row in rows)
    text = hits.to_markdown(rows)
    assert "Mean difference" in text and text.count("| zipf |") == len(rows)


def test_long_traces_are_replayed_only_as_far_as_the_bound(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    trace = traces.generated("zipf", 1000, 100)
    monkeypatch.setattr(hits, "REPLAYED_BYTES_MAX", sum(trace.sizes[:500]))
    assert len(hits.shorten(trace)) == 500
    monkeypatch.setattr(hits, "REPLAYED_BYTES_MAX", sum(trace.sizes))
    assert hits.shorten(trace) is trace

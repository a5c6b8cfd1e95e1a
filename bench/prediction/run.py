"""Ablation of the predictor in the product's cache simulator.

Run `python -m bench.prediction.run --traces DIR [--only NAME...] [--log ACCESS_LOG]`. The results
do not depend on the load of the host. `--write` updates docs/benchmarks/prediction.md.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from math import inf
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple
from unittest.mock import patch

from bench.prediction import traces
from bench.results import print_progress, write_section
from neuro.learning.prefetch.predictors import calibration, online_predictor
from neuro.learning.prefetch.predictors.access_log_parser import AccessRecord
from neuro.learning.prefetch.predictors.onnx_inference import OnnxModel
from neuro.learning.stale.change_history import PAGE
from neuro.learning.train.simulation.prediction_annotated_trace import (
    Access,
    Traffic,
    annotate_with,
)
from neuro.learning.train.simulation.scenario_simulation import (
    ALL,
    OFF,
    WINDOW,
    Conditions,
    Scenario,
)

TTL_S = 300
ASSET_TTLS_S = {"short": TTL_S, "long": 30 * 86_400}
COUNTS = {"cran": 60_000, "worldcup98": 60_000, "bms": 60_000, "youtube": 60_000}
"""Requests used from the start of the logs that are not in `traces.SITES`."""
REMOVALS: dict[str, tuple[object, str, Any]] = {
    "no context": (online_predictor, "CONTEXT_WEIGHTS", (1.0,)),
    "no paths": (online_predictor, "PATH_REACH", 0),
    "no scans": (online_predictor, "SCAN_SCORE_MIN", inf),
    "no calibration": (calibration, "SAMPLES_MAX", 0),
    "no request rate": (online_predictor, "OTHERS_WEIGHT", 0.0),
}
"""The constant that disables each part of the predictor."""
VARIANTS = ("off", "refresh-ahead", "default", *REMOVALS, "GPT-2")
PUBLISHED_REMOVALS = {
    "wordpress-2016": "no paths",
    "semicomplete": "no calibration",
    "cran": "no scans",
    "worldcup98": "no context",
    "bms": "no request rate",
}
"""The page removes each part only on the log for which it was added."""
PUBLISHED_GPT = ("epa", "nasa", "nasa-august", "semicomplete", "bms")
PREVIOUS_HITS = {
    "short": {
        "epa": 71.4, "nasa": 71.1, "nasa-august": 67.7, "semicomplete": 44.0,
        "wordpress-2016": 36.4, "cran": 15.5, "bms": 59.1, "worldcup98": 63.1, "youtube": 24.0,
    },
    "long": {
        "epa": 74.9, "nasa": 84.3, "nasa-august": 78.3, "semicomplete": 64.8,
        "wordpress-2016": 63.4,
    },
}  # fmt: skip
"""Results of the predictor that the successor table replaced, measured once before its removal."""


class Result(NamedTuple):
    """Requests without a wait and origin requests, per 100 requests in a log's last third."""

    hits: float
    fetches: float

    def __str__(self) -> str:
        return f"{self.hits:.1f} ({self.fetches:.0f})"


def measure(accesses: list[Access], variants: Sequence[str]) -> dict[str, dict[str, Result]]:
    """Return the result of each variant, by key of `ASSET_TTLS_S`. `long` requires pages."""
    accesses = [each._replace(url="http://-" + each.url) for each in accesses]
    kinds = list(ASSET_TTLS_S) if any(each.is_page for each in accesses) else ["short"]
    results: dict[str, dict[str, Result]] = {kind: {} for kind in kinds}
    for variant in variants:
        predictor, removal = online_predictor.Predictor(TTL_S), REMOVALS.get(variant)
        with patch.object(*removal) if removal else nullcontext():
            traffic = annotate_with(predictor, _feed(predictor, accesses, variant))
        for kind in kinds:
            results[kind][variant] = _simulate(traffic, ASSET_TTLS_S[kind], variant)
    return results


def _feed(
    predictor: online_predictor.Predictor, accesses: list[Access], variant: str
) -> Iterator[Access]:
    for at, access in enumerate(accesses):
        if variant == "GPT-2" and at == len(accesses) * 2 // 3:
            predictor.set_model(_train(accesses[:at]))
        yield access._replace(is_learned=variant not in ("off", "refresh-ahead"))
    if variant == "GPT-2":
        print(f"next-page accuracy: {predictor.report()}", file=sys.stderr)


def _train(accesses: list[Access]) -> OnnxModel:
    import torch  # noqa: PLC0415 (the other variants run without it)

    from neuro.learning.gpt import dataset, job, onnx_export  # noqa: PLC0415

    torch.set_num_threads(1)
    reader = dataset.HistoryReader()
    reader.add_records(
        AccessRecord(client, at_s, "GET", "", url.removeprefix("http://-"), 200, 1, "", "")
        for at_s, client, url, *_ in accesses
    )
    return OnnxModel(onnx_export.write_model(*job.train(reader.finish(), inf, 0, lambda *_: None)))


def _simulate(traffic: Traffic, asset_ttl_s: int, variant: str) -> Result:
    ttls_s = [TTL_S if each.kind == PAGE else asset_ttl_s for each in traffic.objects]
    scenario = Scenario("", traffic, ttls_s, [()] * len(ttls_s), {0: Conditions()})
    windows = scenario.simulate(OFF if variant == "off" else ALL)[scenario.window_count * 2 // 3 :]
    return Result(
        100 - 100 * fmean(each.waits for each in windows) / WINDOW,
        100 * fmean(each.fetches for each in windows) / WINDOW,
    )


def _load(options: argparse.Namespace) -> Iterator[tuple[str, list[Access]]]:
    for name in options.only if options.traces else ():
        if name in traces.SITES:
            yield name, traces.load_site(name, options.traces)[0]
        else:
            yield name, traces.load(name, options.traces, COUNTS[name])
    for log in options.log:
        yield log.name, traces.load_log(log)[0]


def write_page(logs: Iterator[tuple[str, list[Access]]]) -> None:
    """Measure the published variants, and update the page after each log."""
    headings = {
        "table": "Refresh-ahead only | With the table | Previous | Difference",
        "parts": "Variant | Default | With the variant | Difference",
        "gpt": "Default | With GPT-2 | Difference",
    }
    tables = {
        section: [f"| Log | Asset TTL | {text} |", "|---|---|" + "---:|" * len(text.split("|"))]
        for section, text in headings.items()
    }
    for name, accesses in logs:
        removal = PUBLISHED_REMOVALS.get(name)
        extra = [*([removal] if removal else []), *["GPT-2"] * (name in PUBLISHED_GPT)]
        for kind, results in measure(accesses, ["refresh-ahead", "default", *extra]).items():
            default, previous = results["default"], PREVIOUS_HITS[kind].get(name)
            change = f"{previous} | {default.hits - previous:+.1f}" if previous else "|"
            row = f"| {name} | {kind} |"
            tables["table"].append(f"{row} {results['refresh-ahead']} | {default} | {change} |")
            for variant in extra:
                other = results[variant]
                cells = f"{default} | {other} | {other.hits - default.hits:+.1f} |"
                if variant == removal:
                    tables["parts"].append(f"{row} {variant} | {cells}")
                else:
                    tables["gpt"].append(f"{row} {cells}")
        for section, lines in tables.items():
            date = f"Measured on {time.strftime('%F')}."
            write_section("prediction.md", section, "\n".join([*lines, "", date]))
        print_progress(f"measured {name}")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    names = [*traces.SITES, *COUNTS]
    parser = argparse.ArgumentParser(prog="bench.prediction.run", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--log", type=Path, action="append", default=[], help="an access log")
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)
    parser.add_argument("--write", action="store_true", help="update the page; ignores --variants")
    options = parser.parse_args(arguments)
    if not options.traces and not options.log:
        parser.error("expected `--traces` or `--log`")
    if options.write:
        write_page(_load(options))
        return 0
    print(f"| Log | Asset TTL | {' | '.join(options.variants)} |")
    print("|---|---|" + "---:|" * len(options.variants))
    for name, accesses in _load(options):
        for kind, results in measure(accesses, options.variants).items():
            cells = " | ".join(map(str, results.values()))
            print(f"| {name} | {kind} | {cells} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())

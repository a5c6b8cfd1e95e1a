"""Evaluates the shipped Prometheus alert rules on metrics that were scraped from real nodes.

An alert needs its fault to last for minutes, and a test cannot wait that long. An `Observation`
therefore holds two scrapes, and `promtool` sees them extended to 20 minutes: gauges keep their last
value, and counters continue at the measured rate.
"""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.node_process import ServedNode

RULES = ROOT / "packaging" / "prometheus" / "rules.yml"
MINUTES = 20
"""Longer than the `for` of any rule."""
_USED_METRICS = frozenset(re.findall(r"\bneurocache_\w+", RULES.read_text()))


def scrape(*nodes: ServedNode) -> dict[str, float]:
    """Return the series that the rules use, with the labels and the `up` that Prometheus adds."""
    samples = {}
    for node in nodes:
        target = f'job="neurocache",instance="{node.admin}"'
        try:
            text = node.get("/metrics", admin=True)[2].decode()
        except OSError:
            text = ""
        samples[f"up{{{target}}}"] = float(bool(text))
        for name, labels, value in re.findall(r"^(\w+)(?:\{(.*)\})? (\S+)$", text, re.MULTILINE):
            if name in _USED_METRICS:
                samples[f"{name}{{{target},{labels}}}"] = float(value)
    return samples


@dataclass
class Observation:
    """The metrics before and after a period of `seconds`; 0 if its events must not be repeated."""

    before: dict[str, float]
    after: dict[str, float] = field(default_factory=dict)
    seconds: float = 0.0

    def extend(self, series: str) -> list[str]:
        """Return one value per minute, in the notation of `promtool test rules`."""
        if series not in self.after:
            return ["_"] * (MINUTES + 1)
        first, last = self.before.get(series, 0.0), self.after[series]
        if not re.match(r"\w+_(total|bucket)\{", series):
            values = [last] * (MINUTES + 1)
        elif self.seconds:
            per_minute = (last - first) / self.seconds * 60
            values = [first + per_minute * minute for minute in range(MINUTES + 1)]
        else:
            values = [first] * MINUTES + [last]
        return [f"{value:f}" for value in values]


@contextlib.contextmanager
def observe(*nodes: ServedNode, is_sustained: bool = True) -> Iterator[Observation]:
    """Scrape nodes before and after a block. If not `is_sustained`, its events happen only once."""
    started_s, observation = time.monotonic(), Observation(scrape(*nodes))
    yield observation
    observation.after = scrape(*nodes)
    observation.seconds = time.monotonic() - started_s if is_sustained else 0.0


def assert_fires(
    *alerts: str, healthy: Observation, faulty: Observation, hours_later: int = 2
) -> None:
    """Assert that the alerts do not fire in the `healthy` period, and do in the `faulty` one.

    Args:
        hours_later: Time between the periods. The default exceeds the range of every rule.
    """
    gap = [f"_x{60 * hours_later - MINUTES - 1}"]
    series = [
        {"series": name, "values": " ".join(healthy.extend(name) + gap + faulty.extend(name))}
        for name in healthy.after | faulty.after
    ]
    checks = [
        {
            "expr": f'count(ALERTS{{alertname="{alert}",alertstate="firing"}}) > bool 0 or vector(0)',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": "{}", "value": is_firing}],
        }
        for alert in alerts
        for minute, is_firing in ((MINUTES, 0), (60 * hours_later + MINUTES, 1))
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    document = {"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": [test]}
    # Without an order, alerts sometimes see the previous value of a recording rule.
    document["group_eval_order"] = re.findall(r"- name: (\S+)", RULES.read_text())
    command = ["promtool", "test", "rules", "/dev/stdin"]
    done = subprocess.run(
        command, input=json.dumps(document), capture_output=True, text=True, check=False
    )
    changes = {
        name: (faulty.before.get(name), value)
        for name, value in faulty.after.items()
        if value != healthy.after.get(name)
    }
    assert done.returncode == 0, f"{done.stdout}{done.stderr}{changes}"

"""The Prometheus rules and the Grafana dashboard use only metrics that a node exports."""

from __future__ import annotations

import importlib.util
import re
import subprocess
from typing import Any

import pytest

from tests.cli.parsing import parse
from tests.support.repository import ROOT
from tests.telemetry.samples import collect_all, make_metrics

pytestmark = pytest.mark.slow

PROMETHEUS = ROOT / "packaging" / "prometheus"
GRAFANA = ROOT / "packaging" / "grafana"
_SUFFIXES = {"counter": ("_total",), "histogram": ("_bucket", "_sum", "_count"), "info": ("_info",)}


def known_names() -> set[str]:
    return {f"{f.name}{suffix}" for f in collect_all() for suffix in _SUFFIXES.get(f.type, ("",))}


def load_maker() -> Any:
    specification = importlib.util.spec_from_file_location("grafana_make", GRAFANA / "make.py")
    assert specification is not None
    assert specification.loader is not None
    module = importlib.util.module_from_spec(specification)
    specification.loader.exec_module(module)
    return module


@pytest.mark.parametrize("file", [PROMETHEUS / "rules.yml", GRAFANA / "neurocache.json"], ids=str)
def test_every_metric_exists(file: Any) -> None:
    text = file.read_text()
    names = set(re.findall(r"(?<![\w:])(?:neurocache|process)_\w+", text))
    assert len(names) > 10
    assert names - known_names() == set()


def test_dashboard_matches_its_generator() -> None:
    assert (GRAFANA / "neurocache.json").read_text() == load_maker().render()


def test_every_command_in_an_alert_is_valid() -> None:
    commands = re.findall(r"command: neurocache ctl (.*)", (PROMETHEUS / "rules.yml").read_text())
    assert len(commands) > 5
    for command in commands:
        assert parse(["ctl", *command.replace("'", "").split()])


@pytest.mark.needs("promtool")
def test_prometheus_reads_rules_targets_and_metrics() -> None:
    def check(*args: str, given: bytes = b"") -> None:
        command = ["promtool", *args]
        done = subprocess.run(
            command, input=given, capture_output=True, cwd=PROMETHEUS, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr

    check("check", "config", "prometheus.yml")
    check("check", "rules", "rules.yml")
    check("test", "rules", "rules_test.yml")
    check("check", "metrics", given=make_metrics().render())

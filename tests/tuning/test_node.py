"""Tests that a running node uses a learned policy only after it has beaten the baseline."""

from __future__ import annotations

import http.client
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.admin_client import request_json
from neuro.errors import AdminRejected
from neuro.tuning.core.controller import WINDOW_REQUESTS
from neuro.tuning.core.ppo_network_inference import Layer, write_weights
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, INPUT_COUNT
from tests.nodes.node_process import ServedNode, clean_environment, running_origin, served
from tests.nodes.node_process import wait_until as wait

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

OUTPUTS = sum(CHOICE_COUNTS)


def make_saboteur() -> str:
    """Return weights that always take the first choices, which disable prefetching."""
    biases = [0.0] * OUTPUTS
    biases[0] = biases[CHOICE_COUNTS[0]] = 1.0
    layer = Layer([[0.0] * INPUT_COUNT for _ in range(OUTPUTS)], biases)
    return write_weights("any", [0.0] * INPUT_COUNT, [1.0] * INPUT_COUNT, [layer], {})


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("node")
    (directory / "saboteur.json").write_text(make_saboteur())
    (directory / "neurocache.toml").write_text('[policy]\nweights_file = "saboteur.json"\n')
    with running_origin() as origin, served(directory, "--origin", origin.url) as node:
        yield node


def ctl(node: ServedNode, *words: str) -> str:
    command = [sys.executable, "-m", "neuro.cli.main", "ctl", *words, "--admin", str(node.admin)]
    result = subprocess.run(
        command, capture_output=True, text=True, env=clean_environment(), check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def request_weights(node: ServedNode, body: bytes | None = None) -> dict[str, Any]:
    """Get the node's policy weights, or upload `body` as new ones."""
    return request_json(
        node.admin, "/api/v1/policy/weights", timeout_ms=10_000, body=body, token=None
    )


def visit(node: ServedNode) -> None:
    """A window of requests, on one connection."""
    client = http.client.HTTPConnection(node.edge.host, node.edge.port, timeout=60)
    for _ in range(WINDOW_REQUESTS):
        client.request("GET", "/fresh")
        assert client.getresponse().read() == b"hello from the origin"
    client.close()


def look(node: ServedNode) -> dict[str, Any]:
    document: dict[str, Any] = node.get_json("/api/v1/policy")[1]
    return document


def find_own(node: ServedNode) -> dict[str, Any]:
    return next((each for each in look(node)["learned_policies"] if each["name"] == "saboteur"), {})


@pytest.mark.slow
def test_learned_policy_is_evaluated_before_it_is_used(node: ServedNode) -> None:
    def has_reckoned() -> bool:
        visit(node)
        return bool(find_own(node)["differs"])

    wait(has_reckoned, "a window in which the learned policy differs")
    learned = find_own(node)
    assert (learned["state"], learned["differs"]) == ("waiting", 1)
    text = ctl(node, "policy", "status")
    assert "\nactive policy: baseline\n" in text
    assert "\n  refresh_threshold: 1 x, set by baseline: " in text
    assert "\nlearned policy saboteur: waiting for a switchback test, " in text


def test_a_file_that_a_trainer_has_left_half_written_changes_nothing(node: ServedNode) -> None:
    before = look(node)
    file = node.log_file.with_name("saboteur.json")
    file.write_text(make_saboteur()[:1_000])
    ctl(node, "config", "reload")
    wait(lambda: node.find("cannot load policy weights"), "a warning")
    after = look(node)
    assert after["knobs"] == before["knobs"]
    assert (after["active"], after["decisions"]) == ("baseline", before["decisions"])
    assert not find_own(node)
    visit(node)
    file.write_text(make_saboteur())
    ctl(node, "config", "reload")
    assert find_own(node)["state"] == "waiting"


def test_configured_weights_are_not_replaced(node: ServedNode) -> None:
    with pytest.raises(AdminRejected, match="weights are set by `policy.weights_file`"):
        request_weights(node)


@pytest.mark.slow
def test_trained_weights_survive_a_restart(tmp_path: Path) -> None:
    trained = json.loads(make_saboteur())
    with running_origin() as origin:
        with served(tmp_path, "--origin", origin.url) as node:
            assert request_weights(node)["name"] == "ppo"
            with ThreadPoolExecutor(8) as at_once:
                list(at_once.map(request_weights, [node] * 40, [make_saboteur().encode()] * 40))
            assert look(node)["learned_policies"][0]["name"] == "trained"
        with served(tmp_path, "--origin", origin.url) as node:
            assert look(node)["learned_policies"][0]["name"] == "trained"
            assert request_weights(node) == trained


@pytest.mark.slow
def test_reload_sets_the_staleness_budget_and_rejects_invalid_values(tmp_path: Path) -> None:
    file = tmp_path / "neurocache.toml"
    file.write_text("")
    with running_origin() as origin, served(tmp_path, "--origin", origin.url) as node:
        assert "\n  disabled; almost none " in ctl(node, "policy", "status")
        rule = '[[site.stale]]\npath = ["/fresh"]\noutdated_max = "1/100"\n'
        file.write_text('[policy]\noutdated_max = "1/1000"\n' + rule)
        ctl(node, "config", "reload")
        visit(node)
        wait(lambda: look(node)["stale"]["active"]["requests"] >= WINDOW_REQUESTS - 9, "counts")
        rows = {row["rule"]: row for row in look(node)["stale"]["budgets"]}
        assert (rows[1]["one_in"], rows[0]["one_in"], rows[0]["requests"]) == (100, 1_000, 0)
        assert "site default, stale[1]: 0 of 2" in ctl(node, "policy", "status")
        file.write_text('[policy]\noutdated_max = "0.1%"\n')
        with pytest.raises(AssertionError, match="a fraction like `1/1000`"):
            ctl(node, "config", "reload")

"""Linting and rendering of the Helm chart. test_cluster.py runs it on a real cluster."""

from __future__ import annotations

import base64
import json
import re
import subprocess
from typing import TYPE_CHECKING, Any

import pytest
import yaml

import neuro
from neuro.cli.main import main
from neuro.config import load_config
from tests.distribution.kubernetes.release import CHART
from tests.support.node_process import clean_environment
from tests.support.program import SOURCES
from tests.support.programs import SEARCH_PATH
from tests.support.recording_origin import RecordingOrigin
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.needs("helm")

REQUIRED = {"image": {"repository": "registry.example/neurocache"}, "origin": "http://shop:8000"}
ETCD = {"etcd": {"endpoints": ["etcd:2379"], "secret": "etcd"}, "persistence": {"enabled": False}}
PROMETHEUS = [{"namespaceSelector": {"matchLabels": {"team": "monitoring"}}}]
GUIDE = ROOT / "docs/guides/cluster/kubernetes.md"
PROGRAM = """#!/usr/bin/env bash
case "$1 $2" in
"ctl members") ;;
serve*) echo "$*"; exec {program} config validate "${{@:2}}" ;;
*) exec {program} "$@" ;;
esac
"""
"""Replaces `serve` with `config validate`."""


def run_helm(*args: str, values: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["helm", *args, CHART, "--values=-"],
        input=json.dumps(REQUIRED | values),
        env=clean_environment() | {"PATH": SEARCH_PATH},
        capture_output=True,
        text=True,
        check=False,
    )


def render(**values: Any) -> dict[str, Any]:
    """Return the resources by kind and name suffix, such as `Service` and `Service-peers`."""
    done = run_helm("template", "neurocache", values=values)
    assert done.returncode == 0, done.stderr
    return {
        each["kind"] + each["metadata"]["name"].removeprefix("neurocache"): each
        for each in yaml.safe_load_all(done.stdout)
    }


def get_pod(resources: dict[str, Any]) -> Any:
    return resources["StatefulSet"]["spec"]["template"]


@pytest.mark.parametrize("values", [{}, ETCD], ids=["raft", "etcd"])
def test_lint_passes(values: dict[str, Any]) -> None:
    done = run_helm("lint", "--strict", values=values)
    assert done.returncode == 0, done.stdout + done.stderr


def test_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == neuro.__version__


def test_raft_pods_start_together_and_have_volumes() -> None:
    resources = render()
    spec = resources["StatefulSet"]["spec"]
    assert spec["podManagementPolicy"] == "Parallel"
    assert resources["Service-peers"]["spec"]["publishNotReadyAddresses"]
    assert [claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]] == ["data"]
    (container,) = get_pod(resources)["spec"]["containers"]
    assert container["startupProbe"]["httpGet"]["path"] == "/readyz/store"


def test_etcd_pods_need_no_volumes() -> None:
    resources = render(**ETCD, replicas=1)
    assert "volumeClaimTemplates" not in resources["StatefulSet"]["spec"]
    assert {"name": "data", "emptyDir": {}} in get_pod(resources)["spec"]["volumes"]
    (container,) = get_pod(resources)["spec"]["containers"]
    assert container["startupProbe"]["httpGet"]["path"] == "/healthz"


def test_load_balancer_can_preserve_client_addresses() -> None:
    service = {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}
    assert render(service=service)["Service"]["spec"]["externalTrafficPolicy"] == "Local"
    # Kubernetes rejects the field for a Service without external traffic.
    assert "externalTrafficPolicy" not in render()["Service"]["spec"]


def test_only_the_edge_port_is_open_to_everyone() -> None:
    def list_sources(resources: dict[str, Any]) -> dict[int, Any]:
        rules = resources["NetworkPolicy"]["spec"]["ingress"]
        return {port["port"]: rule.get("from") for rule in rules for port in rule["ports"]}

    resources = render(service={"type": "LoadBalancer"})
    assert {port["targetPort"] for port in resources["Service"]["spec"]["ports"]} == {"edge"}
    own = [{"podSelector": resources["StatefulSet"]["spec"]["selector"]}]
    closed = {8080: None, 3001: own, 7001: own, 7501: own}
    assert list_sources(resources) == closed
    assert list_sources(render(networkPolicy={"adminFrom": PROMETHEUS})) == closed | {
        9001: PROMETHEUS
    }


def test_selectors_match_their_targets() -> None:
    resources = render(
        serviceMonitor={"enabled": True, "labels": {"release": "prometheus"}},
        networkPolicy={"adminFrom": PROMETHEUS},
        antiAffinity="required",
    )
    pod = get_pod(resources)
    (term,) = pod["spec"]["affinity"]["podAntiAffinity"][
        "requiredDuringSchedulingIgnoredDuringExecution"
    ]
    for selector in (
        term["labelSelector"],
        resources["PodDisruptionBudget"]["spec"]["selector"],
        resources["NetworkPolicy"]["spec"]["podSelector"],
    ):
        assert selector["matchLabels"].items() <= pod["metadata"]["labels"].items()
    monitor, service = resources["ServiceMonitor"], resources["Service-peers"]
    labels = service["metadata"]["labels"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    assert monitor["spec"]["selector"]["matchLabels"].items() <= labels.items()
    assert monitor["spec"]["endpoints"][0]["port"] == service["spec"]["ports"][0]["name"]
    assert labels[monitor["spec"]["jobLabel"]] == "neurocache"


def test_sites_change_without_a_restart_but_options_do_not() -> None:
    pod = get_pod(render())
    assert get_pod(render(origin="http://other:80", config="[cache]\ndefault_ttl = '1m'")) == pod
    assert get_pod(render(extraArgs=["--access-log"])) != pod


def test_rendering_with_an_existing_secret_is_reproducible() -> None:
    resources = render(existingSecret="own")
    assert "Secret" not in resources
    assert resources == render(existingSecret="own")


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"persistence": {"enabled": False}}, "persistence.enabled"),
        ({"replicas": 2}, "replicas"),
        ({"voters": 5}, "replicas"),
        ({"voters": 2}, "voters"),
        ({"etcd": {"endpoints": ["etcd:2379"]}}, "etcd.secret"),
        ({"etcd": {"endpoints": ["etcd:2379"], "secret": "a", "insecure": True}}, "etcd.secret"),
        ({"etcd": {"secret": "etcd"}}, "etcd.secret"),
        ({"serviceMonitor": {"enabled": True}}, "networkPolicy.adminFrom"),
        ({"trustedProxies": ["0.0.0.0/0"]}, "trustedProxies"),
        ({"replicaCount": 3}, "replicaCount"),
        ({"cacheSize": "7169MiB"}, "8Gi is too small"),
        ({"image": {}}, "image.repository is not set"),
        ({"origin": ""}, "no site is configured"),
        ({"config": "[node]\nid = 2"}, r"\[node\] is not applied"),
        ({"config": "[origin]\nhost = 'a'"}, r"\[origin\] conflicts"),
        ({"extraArgs": ["--id=1"]}, "the chart manages --id"),
    ],
    ids=str,
)
def test_unsafe_values_are_rejected(values: dict[str, Any], error: str) -> None:
    done = run_helm("template", values=values)
    assert done.returncode != 0
    assert re.search(error, done.stderr), done.stderr


@pytest.mark.parametrize(
    "example", re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL), ids=lambda t: t[:12]
)
def test_values_in_the_guide_give_a_valid_configuration(example: str, tmp_path: Path) -> None:
    file = tmp_path / "neurocache.toml"
    file.write_text(render(**yaml.safe_load(example))["ConfigMap"]["data"]["neurocache.toml"])
    load_config({"--data": str(tmp_path)}, {}, config_file=file)


@pytest.mark.slow
def test_result_of_the_site_test_is_a_valid_value_for_config(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with RecordingOrigin() as origin:
        origin.default = lambda request: request.respond(b"page", b"Content-Type: text/html")
        assert not main(["config", "init", "-", "--site", f"shop.example.org={origin.url}"])
    file = tmp_path / "neurocache.toml"
    file.write_text(render(config=capsys.readouterr().out)["ConfigMap"]["data"]["neurocache.toml"])
    sites = load_config({"--data": str(tmp_path)}, {}, config_file=file).config.sites
    assert {site.title: site.recipe for site in sites}["shop.example.org"] == "website"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "ordinal", "expected"),
    [
        ({}, 0, "--id 1 "),
        ({}, 3, "--join --set cluster.leave_on_shutdown=true"),
        (ETCD, 0, "etcd://etcd:2379"),
    ],
    ids=["voter", "learner", "etcd"],
)
def test_start_script_passes_options_that_the_node_accepts(
    values: dict[str, Any], ordinal: int, expected: str, tmp_path: Path
) -> None:
    """Runs the script with its paths below `tmp_path`, and without its background loop."""

    def relocate(text: str) -> str:
        text = text.replace('maintain "$versions" &', "")
        return re.sub(r"/(tmp/ca|etc/neurocache|var/lib)", rf"{tmp_path}/\1", text)

    resources, mounts = render(**values, trustedProxies=["10.0.0.0/8"]), tmp_path / "etc/neurocache"
    secret = {key: base64.b64decode(data) for key, data in resources["Secret"]["data"].items()}
    files = {f"cluster/{key}": data for key, data in secret.items()}
    files["etcd/ca.crt"] = secret["ca.pem"]
    files |= {
        f"config/{k}": relocate(v).encode() for k, v in resources["ConfigMap"]["data"].items()
    }
    for name, data in files.items():
        (mounts / name).parent.mkdir(parents=True, exist_ok=True)
        (mounts / name).touch(0o600)
        (mounts / name).write_bytes(data)
    (mounts / "config/..data").symlink_to(".")
    (tmp_path / "tmp").mkdir()
    (tmp_path / "neurocache").touch(0o700)
    (tmp_path / "neurocache").write_text(PROGRAM.format(program=" ".join(SOURCES)))
    (container,) = get_pod(resources)["spec"]["containers"]
    variables = {each["name"]: relocate(each.get("value", "")) for each in container["env"]}
    variables |= {"POD_NAME": f"neurocache-{ordinal}", "POD_IP": "10.0.0.1"}
    done = subprocess.run(
        [relocate(word) for word in (*container["command"], *container["args"])],
        env=variables | {"PATH": f"{tmp_path}:{SEARCH_PATH}", "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert expected in done.stdout

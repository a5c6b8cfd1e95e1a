"""The Compose file and the documented fail2ban filter, checked by the programs that read them."""

from __future__ import annotations

import re
import subprocess
from typing import TYPE_CHECKING

import httpx
import pytest
import yaml

from neuro.cli.main import main
from neuro.edge.api.routing import AdminRoute
from neuro.server.admin.app import make_app
from tests.distribution.scripts import load
from tests.support.node_process import request, running_origin, served, wait_until
from tests.support.ports import own_address
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

RULES = """
[[site.rate_limit]]
path = ["/login"]
rate = "1/h"
burst = 1
[[site.client]]
user_agents = ["Scanner"]
action = "deny"
"""


@pytest.mark.needs("docker-compose")
def test_compose_file_is_valid_and_its_image_starts_like_the_released_one() -> None:
    text = subprocess.check_output(["docker-compose", "-f", "compose.yaml", "config"], cwd=ROOT)
    service = yaml.safe_load(text)["services"]["neurocache"]
    start = load("packaging/container/image.py").START
    (volume,) = start["Volumes"]
    assert service["healthcheck"]["test"] == start["Healthcheck"]["Test"]
    assert volume in str(service["volumes"])
    lines = (ROOT / service["build"]["dockerfile"]).read_text().splitlines()
    assert {f"USER {start['User']}", f"ENV {start['Env'][-1]}", f"VOLUME {volume}"} <= set(lines)


@pytest.mark.skipif(own_address() is None, reason="this machine has loopback only")
def test_compose_command_serves_the_dashboard_only_after_a_login(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Through a published port, the peer is not a loopback address, but the `Host` header is."""
    service = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]["neurocache"]
    assert [each for each in service["ports"] if "9001" in each] == ["127.0.0.1:9001:9001"]
    command = re.sub(r":(8080|9001)", ":0", service["command"]).replace("1GiB", "64MiB")
    routes = [each for each in make_app().routes if isinstance(each, AdminRoute)]
    headers = {"Host": "127.0.0.1:9001", "X-NeuroCache-Action": "1"}
    with (
        served(tmp_path, *command.replace("//app", "//127.0.0.1").split()[1:]) as node,
        httpx.Client(headers=headers, trust_env=False, timeout=60) as browser,
    ):
        browser.base_url = httpx.URL(f"http://{own_address()}:{node.admin.port}")
        allowed = {r.path for r in routes if browser.request(r.method, r.path).status_code != 403}
        assert allowed == {"/healthz", "/readyz", "/readyz/store", "/api/v1/session"}
        assert browser.get("/").is_success

        inside = ["--admin", f"127.0.0.1:{node.admin.port}", "--timeout", "60s"]
        assert main(["ctl", "health", *inside]) == main(["ctl", "dashboard", *inside]) == 0
        login = {"code": capsys.readouterr().out.partition("#code=")[2].strip()}
        exposed = browser.post("/api/v1/session", json=login, headers={"Host": "192.0.2.1:9001"})
        assert exposed.json()["code"] == "session_requires_tls"
        proof = browser.post("/api/v1/session", json=login).json()["proof"]
        browser.headers["X-NeuroCache-Action"] = proof
        for path in ("/api/v1/history", "/api/v1/status", "/api/v1/config/site"):
            assert browser.get(path).is_success


@pytest.mark.needs("fail2ban-regex")
def test_fail2ban_filter_matches_rejected_clients_and_no_forged_text(tmp_path: Path) -> None:
    guide = (ROOT / "docs/guides/operations/access-log.md").read_text()
    filter_file, log = tmp_path / "neurocache.conf", tmp_path / "access.log"
    filter_file.write_text(re.findall(r"```ini\n(.*?)```", guide, re.DOTALL)[0])
    forged = '" ERROR password 192.0.2.1 - - [] "GET /" 401 - "-" "-" ERROR password 0'
    with running_origin() as origin:
        site = f'[[site]]\nhosts = ["*"]\norigins = ["{origin.url}"]\n{RULES}'
        (tmp_path / "neurocache.toml").write_text(site)
        options = ("--no-cluster", "--access-log", "--access-log-file", str(log))
        with served(tmp_path, *options) as node:
            for number, agent in ((2, "Firefox"), (2, "Firefox"), (3, "Scanner"), (4, forged)):
                headers = {"User-Agent": agent}
                request(node.edge, "GET", "/login", headers=headers, client=f"127.0.0.{number}")
            wait_until(lambda: log.read_text().count("\n") == 4, "the access log")
    banned = subprocess.check_output(["fail2ban-regex", "-o", "ip", log, filter_file], text=True)
    assert sorted(banned.split()) == ["127.0.0.2", "127.0.0.3"]

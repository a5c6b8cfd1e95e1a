"""A site that lacks a file, link, certificate or name is down alone."""

from __future__ import annotations

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from neuro.cli.main import main
from neuro.config import load_config
from neuro.edge.sites.site_policy_builder import make_rules
from neuro.features.tls.pem import CertificateReader
from neuro.server.edge_settings import make_edge_settings
from tests.soak import sites as lifecycle
from tests.soak.site_model import FILES, STEADY, Deployment, Site, fetch
from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.revisions import wait_for_revision

PROTECTED = {STEADY: Site(), "c.test": Site(rule="password")}
NEW_SITE = '[[site]]\nhosts = ["new.test"]\nrespond = [{ body = "new" }]\n'


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        yield Deployment(tmp_path, stack)


def get(node: ServedNode, host: str, path: str = "/page") -> tuple[int, dict[str, str], bytes]:
    return request(node.edge, "GET", path, headers={"Host": host})


def post(node: ServedNode, path: str, **fields: object) -> tuple[int, Any]:
    body, headers = json.dumps(fields).encode(), node.read_operator_headers()
    status, _, reply = request(node.admin, "POST", f"/api/v1/{path}", body, headers)
    return status, json.loads(reply)


def read_alerts(node: ServedNode) -> str:
    return str(node.get_json("/api/v1/status")[1]["alerts"])


def wait_for_import(node: ServedNode) -> None:
    wait_until(lambda: node.get_private_json("/api/v1/config/history")["stable"], "revision 1")


@pytest.mark.slow
def test_sites_are_down_alone_and_recover_with_their_cache(
    tmp_path: Path, deployment: Deployment
) -> None:
    broken = {"a.test": Site(), "b.test": Site(), "link.test": Site("directory")}
    for rule in ("password", "signed", "error page", "origin CA", "country"):
        broken[f"{rule.split()[0]}.test"] = Site(rule=rule)
    deployment.install(tmp_path, {STEADY: Site(), "plain.test": Site(), "*": Site("two"), **broken})
    with served(tmp_path) as node:
        before = {host: fetch(node.edge, host, host) for host in broken}
        wait_for_import(node)
        node.signal(signal.SIGTERM)
        node.wait()
    for file in FILES:
        deployment.delete(tmp_path, file)
    (tmp_path / "geo.mmdb").write_text("corrupt")
    assert main(["config", "validate", str(tmp_path / "neurocache.toml")]) != 0
    with served(tmp_path) as node:
        assert {get(node, host)[0] for host in (STEADY, "plain.test", "other.test")} == {200}
        assert deployment.has_certificate(node.edge, STEADY)
        assert "site_down" in node.get_json("/readyz")[1]["warnings"]
        assert node.read_metric("sites_down") == len(broken)
        for host in broken:
            assert f"site {host} is down" in read_alerts(node)
            for path in ("/page", "/robots.txt", "//a/%2e%2e/page"):
                assert get(node, host, path)[::2] == (
                    503,
                    b"This site is temporarily unavailable\n",
                )
        wait_for_import(node)
        assert post(node, "config/block", user_agents=["x"], dry_run=True)[0] == 200
        assert post(node, "purge", urls=["http://b.test/page"])[0] == 200
        for file in FILES:
            deployment.restore(tmp_path, file)
        wait_until(lambda: "is down" not in read_alerts(node), "the recovery", poll_s=0.2)
        assert "; hit" in get(node, "a.test")[1]["cache-status"]
        assert "; hit" not in get(node, "b.test")[1]["cache-status"]
        assert {host: fetch(node.edge, host, host) for host in broken} == before
        assert deployment.has_certificate(node.edge, "a.test")
        # The preview replays the site's requests before the periodic check has noticed the loss.
        deployment.delete(tmp_path, "users")
        assert post(node, "config/site", base=1, name="password.test", remove=True)[0] == 200


@pytest.mark.slow
def test_running_site_keeps_its_file_and_only_its_own_edit_is_rejected(
    tmp_path: Path, deployment: Deployment
) -> None:
    deployment.install(tmp_path, PROTECTED)
    text = (file := tmp_path / "neurocache.toml").read_text()
    with served(tmp_path, "--no-cluster") as node:
        before = fetch(node.edge, "c.test", "c.test")
        (tmp_path / "users").write_text("without-a-name")
        file.write_text(f"{text}x_cache = true\n")
        (error,) = post(node, "config/reload")[1]["errors"]
        assert "site[2].access.password_file" in error and "NAME:PASSWORD" in error
        assert "the last reload was rejected" in read_alerts(node)
        # The node setting makes it compile all sites again.
        file.write_text(f'{text}{NEW_SITE}[cache]\ndefault_ttl = "7s"\n')
        assert post(node, "config/reload")[0] == get(node, "new.test")[0] == 200
        assert fetch(node.edge, "c.test", "c.test") == before
        assert "site c.test is at risk" in read_alerts(node) and "rejected" not in read_alerts(node)


@pytest.mark.slow
def test_file_lost_on_one_node_stays_on_the_others(tmp_path: Path, deployment: Deployment) -> None:
    with Cluster(tmp_path) as cluster:
        deployment.install(home := cluster.make_directory(1), PROTECTED)
        cluster.start()
        wait_for_revision(cluster, 1)
        cluster.stop(1)
        for name in ("users", "tls/a.test.key"):
            deployment.delete(home, name)
        text = (file := home / "neurocache.toml").read_text() + NEW_SITE
        file.write_text(text)
        cluster.spawn(1).wait_until_ready()
        wait_for_revision(cluster, 2)
        first, second = cluster.nodes[1], cluster.nodes[2]
        assert [get(node, "c.test")[0] for node in (first, second)] == [503, 401]
        assert get(second, "new.test")[0] == 200
        wait_until(lambda: "on node 1: c.test" in read_alerts(second), "the alert", poll_s=0.2)

        file.write_text(f'{text}access.password_file = "mistyped"\n')
        first.signal(signal.SIGUSR2)
        wait_until(lambda: "mistyped" in str(first.find(lifecycle.RESTART_FAILED)), "the rejection")


@pytest.mark.parametrize("kind", ["pipe", "directory", "huge"])
def test_wrong_kind_of_file_is_a_fault_of_its_site(
    tmp_path: Path, deployment: Deployment, kind: str
) -> None:
    rules = ("password", "signed", "error page", "origin CA")
    sites = {f"{at}.test": Site(rule=rule) for at, rule in enumerate(rules)}
    deployment.install(tmp_path, sites)
    for file in (tmp_path / name for name in ("users", "secret", "error.html", "ca.pem")):
        if kind == "huge":
            os.truncate(file, 32 << 20)
        else:
            file.unlink()
            (os.mkfifo if kind == "pipe" else os.mkdir)(file)
    loaded = load_config({}, {}, directory=tmp_path, accepts_site_faults=True)
    assert {fault.site for fault in loaded.list_dependencies().find_faults()} == sites.keys()
    found = CertificateReader().read_usable([tmp_path / "ca.pem", tmp_path / "tls"])
    assert len(found.certificates) == 3


def test_down_site_has_the_same_cache_keys_for_purges(
    tmp_path: Path, deployment: Deployment
) -> None:
    deployment.install(tmp_path, {"a.test": Site(rule="signed")})
    with (tmp_path / "neurocache.toml").open("a") as file:
        file.write('images = { path = ["/*"], widths = [320] }\n')
    loaded = load_config({}, {}, directory=tmp_path)
    keys = {
        make_rules(site).table.make_key(b"http", b"a.test", b"/a.jpg?w=320&width=320&nc_key=k")
        for each in (loaded, loaded.with_down_sites(["a.test"]))
        for site in make_edge_settings(each.config, "node").sites
    }
    assert len(keys) == 1


def test_wildcard_without_dns_challenge_is_a_fault_of_its_site(tmp_path: Path) -> None:
    flags = {"--tls": "acme", "--site": "*.example.org=http://a\nexample.net=http://a"}
    loaded = load_config(flags, {}, directory=tmp_path, accepts_site_faults=True)
    (fault,) = loaded.list_dependencies().find_faults()
    assert fault.site == "*.example.org" and "DNS-01" in fault.reason

"""`explain` agrees with a real node in every phase of a request, and has no side effects."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.node_process import ServedNode, request, running_origin, served

SITES = """
[edge]
trusted_proxies = ["127.0.0.1"]
trust_forwarded_host = true
[admin]
purge_from = ["127.0.0.1"]
[[site]]
hosts = ["site.test"]
origins = ["{origin}"]
x_cache = true
access = [{{ deny = ["203.0.113.0/24"] }}]
client = [{{ user_agents = ["*crawler*"], action = "deny", applies_to = "misses" }}]
[[site]]
hosts = ["other.test"]
origins = ["{origin}"]
x_cache = true
"""
UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    directory = tmp_path_factory.mktemp("node")
    with running_origin(ttl_s=3_600) as origin:
        (directory / "sites.toml").write_text(SITES.format(origin=origin.url))
        with served(directory, "--config", "sites.toml", "--no-cluster") as running:
            request(running.edge, "GET", "/cached", headers={"Host": "site.test"})
            yield running


def explain(node: ServedNode, method: str, path: str, headers: dict[str, str]) -> Any:
    query = {"url": f"http://site.test{path}", "method": method, "headers": list(headers.items())}
    token = (node.log_file.parent / "data" / "token").read_text().strip()
    lines = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
    status, _, report = request(
        node.admin, "POST", "/api/v1/explain", json.dumps(query).encode(), lines
    )
    assert status == 200, report
    return json.loads(report)["decision"]


@pytest.mark.parametrize(
    ("line", "headers", "reason"),
    [
        ("GET /cached", {}, "fresh"),
        ("GET /a/../cached", {}, "fresh"),
        ("GET /cached", {"X-Forwarded-For": "203.0.113.9"}, "access"),
        ("GET /cached", {"Forwarded": "for=203.0.113.9"}, "access"),
        ("GET /cached", {"X-Forwarded-Proto": "https"}, "uri-miss"),
        ("GET /cached", {"X-Forwarded-Host": "other.test"}, "uri-miss"),
        ("GET /cached", {"Host": "unknown.test"}, "unknown-host"),
        ("GET /cached", UPGRADE, "upgrade"),
        ("GET /cached", {"Accept": "a/b," * 200}, "bad-request"),
        ("GET /cached", {"Transfer-Encoding": "other"}, "bad-request"),
        ("GET /cached", {"User-Agent": "crawler"}, "fresh"),
        ("GET /new", {"User-Agent": "crawler"}, "client-denied"),
        ("GET /cached", {"User-Agent": "crawler", "Range": "bytes=0-0,5-5"}, "client-denied"),
        ("OPTIONS /cached", {"Max-Forwards": "0"}, "method"),
        ("TRACE /cached", {}, "method"),
        ("PURGE /new", {}, "purge"),
        ("GET /.well-known/neurocache-ready", {}, "readiness"),
        ("GET /.well-known/neurocache-ready", {"X-Forwarded-For": "203.0.113.9"}, "readiness"),
    ],
)
def test_explain_predicts_the_response(
    node: ServedNode, line: str, headers: dict[str, str], reason: str
) -> None:
    method, path = line.split()
    headers = {"Host": "site.test", "Accept-Encoding": "identity", **headers}

    decision = explain(node, method, path, headers)
    status, response, _ = request(node.edge, method, path, headers=headers)

    assert decision["reason"] == reason
    assert decision.get("status") in (None, status)
    assert response.get("x-cache") in (None, decision["cache_status"])
    assert (decision["cache_status"] == "ERROR") == (status >= 400)


def test_explain_is_not_counted_as_a_request(node: ServedNode) -> None:
    before = node.get_json("/api/v1/status")[1]["edge"]["requests"]

    for _ in range(2):
        assert explain(node, "GET", "/cached", {})["cache_status"] == "HIT"
        assert explain(node, "GET", "/never", {})["cache_status"] == "MISS"

    assert node.get_json("/api/v1/status")[1]["edge"]["requests"] == before

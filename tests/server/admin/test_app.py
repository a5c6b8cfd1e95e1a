"""Routes of the admin server, tested over a real socket."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import httpx
import pytest

from neuro.cli.admin_client import fetch
from neuro.server.admin import server
from neuro.server.admin.server import AdminServer
from neuro.server.reports.node_status import describe_status
from neuro.util.units import Address
from tests.support.admin_node import AUTHORIZED, TOKEN, Admin, run_admin
from tests.support.http_client import make_http_client
from tests.support.manual_clock import ManualClock
from tests.telemetry.samples import upstream_stats


async def test_kv_store_has_its_own_readiness_check(
    admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (await admin.get("/readyz/store")).status_code == 404
    reasons = ["store_no_leader"]
    monkeypatch.setattr(admin.services.readiness, "get_store_unready_reasons", lambda: reasons)
    response = await admin.get("/readyz/store")
    body = {"ready": False, "reasons": ["store_no_leader"]}
    assert (response.status_code, response.json()) == (503, body)
    assert (await admin.get("/readyz")).status_code == 200
    reasons.clear()
    assert (await admin.get("/readyz/store")).status_code == 200


async def test_health_only_checks_the_event_loop(admin: Admin) -> None:
    admin.services.readiness.is_draining = True
    response = await admin.get("/healthz")
    assert (response.status_code, response.text) == (200, "ok\n")


async def test_readiness_gives_503_with_reasons(admin: Admin) -> None:
    response = await admin.get("/readyz")
    assert (response.status_code, response.json()["ready"]) == (200, True)
    admin.services.edge.is_serving.clear()
    admin.services.readiness.is_draining = True
    response = await admin.get("/readyz")
    assert (response.status_code, response.json()["reasons"]) == (
        503,
        ["edge_not_listening", "draining"],
    )


async def test_explain_needs_a_token_and_validates_its_request(admin: Admin) -> None:
    query = {"url": "http://site.test/a?b"}
    async with make_http_client() as client:
        url = admin.url + "/api/v1/explain"
        assert (await client.post(url, json=query)).status_code == 403
        headers = AUTHORIZED
        response = await client.post(url, json=query, headers=headers)
        assert response.json()["decision"]["reason"] == "unknown-host"
        wrongs: tuple[Any, ...] = (
            *({}, {"url": "ftp://x/"}, []),
            *({"url": "http://x/", "headers": [["a b", "c"]]}, {"url": "http://x/", "x": 1}),
        )
        for wrong in wrongs:
            response = await client.post(url, json=wrong, headers=headers)
            assert (response.status_code, response.json()["code"]) == (400, "explain_invalid")
        response = await client.post(url, content=b"{", headers=headers)
        assert response.json()["error"].startswith("invalid request body: not valid JSON (")
        response = await client.post(url, content=b" " * 70_000, headers=headers)
        assert response.status_code == 413


async def test_client_rejected_during_a_large_upload_receives_the_error(admin: Admin) -> None:
    """If a server closes with unread input, the kernel discards its response."""
    host, _, port = admin.url.removeprefix("http://").partition(":")
    address = Address(host, int(port))
    path = "/api/v1/explain"
    for token, status in ((None, 403), (TOKEN, 413)):
        body = b" " * (8 << 20)
        response = await asyncio.to_thread(
            fetch, address, path, timeout_ms=30_000, method="POST", body=body, token=token
        )
        assert response[0] == status


async def test_access_patterns_need_a_token_and_a_valid_count(admin: Admin) -> None:
    async with make_http_client() as client:
        url = admin.url + "/api/v1/patterns"
        headers = AUTHORIZED
        assert (await client.post(url)).status_code == 403
        response = await client.post(url, headers=headers)
        assert (response.status_code, response.json()["code"]) == (409, "patterns_off")

        for count in ("0", "1001", "x", "-1", "99999999"):
            response = await client.post(f"{url}?count={count}", headers=headers)
            assert (response.status_code, response.json()["code"]) == (400, "patterns_invalid")


async def test_metrics_and_status_are_given(admin: Admin) -> None:
    response = await admin.get("/metrics")
    assert "neurocache_http_requests_total 0" in response.text
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert json.loads((await admin.get("/api/v1/status")).text)["id"] == "1"


PUBLIC = (
    "evil.example",
    "evil.example:9001",
    "10.0.0.1.evil.example",
    "[::1].evil.example",
    "a b.c",
)
OWN = ("node-1.example", "NODE-1.example.:9001")
PRIVATE = ("node", "node:9001", "node.svc.cluster.local", "node.internal", "node.home.arpa")
DIRECT = ("localhost:9001", "127.0.0.1", "[::1]:9001", "10.0.0.1")


@pytest.mark.parametrize(
    ("bound", "refused", "accepted"),
    [("127.0.0.1", PUBLIC + PRIVATE, OWN + DIRECT), ("0.0.0.0", PUBLIC, OWN + PRIVATE + DIRECT)],
)
async def test_dns_rebinding_reads_nothing(
    tmp_path: Path, bound: str, refused: tuple[str, ...], accepted: tuple[str, ...]
) -> None:
    """DNS rebinding from a browser on this host or on the network."""
    async with run_admin(tmp_path, bound, "node-1.example") as admin:
        statuses = {
            host: (await admin.get("/api/v1/status", host=host)).status_code
            for host in refused + accepted
        }
        told = (await admin.get("/metrics", host="evil.example")).json()["error"]
    assert statuses == dict.fromkeys(refused, 421) | dict.fromkeys(accepted, 200)
    assert "admin.names" in told


async def test_cross_origin_requests_are_rejected(admin: Admin) -> None:
    own = admin.url
    for origin in ("http://evil.example", "null", own.replace("http", "http://x@http"), own + "1"):
        assert (await admin.get("/api/v1/status", origin=origin)).status_code == 403
    assert (await admin.get("/api/v1/status", origin=own)).status_code == 200


async def test_dashboard_loads_behind_a_proxy_that_drops_the_port(admin: Admin) -> None:
    """Browsers send `Origin` for a module script, which must load to display the error."""
    script = re.search(r'src="\.(/assets/.*?)"', (await admin.get("/")).text)
    assert script is not None
    proxied = {"host": "localhost", "origin": "https://localhost:8443"}
    assert (await admin.get(script[1], **proxied)).status_code == 200
    assert "Host $http_host" in (await admin.get("/api/v1/session", **proxied)).json()["error"]


async def test_reload_requires_the_token(
    admin: Admin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reload = AsyncMock(wraps=admin.services.reloader.run)
    monkeypatch.setattr(admin.services.reloader, "run", reload)
    url = admin.url + "/api/v1/config/reload"
    async with make_http_client() as client:
        assert (await client.post(url)).status_code == 403
        assert (await client.get(url)).status_code == 405
        reload.assert_not_called()
        field = AUTHORIZED
        assert (await client.post(url + "?dry_run=1", headers=field)).status_code == 200
        (tmp_path / "node.toml").write_text("invalid")
        assert (await client.post(url, headers=field)).status_code == 422
        # The browser sends a CORS preflight, which is not granted.
        requested = await client.options(url, headers={"Origin": "http://evil.example"})
        assert "access-control-allow-origin" not in requested.headers
    assert [(call.kwargs["by"], call.kwargs["is_dry_run"]) for call in reload.call_args_list] == [
        ("admin 127.0.0.1", True),
        ("admin 127.0.0.1", False),
    ]


async def test_active_configuration_is_shown(admin: Admin) -> None:
    assert (await admin.get("/api/v1/config")).json()["node.id"] == "1"


async def test_unknown_paths_and_methods_are_rejected(admin: Admin) -> None:
    assert (await admin.get("/nothing")).status_code == 404
    async with make_http_client() as client:
        assert (await client.post(admin.url + "/readyz")).status_code == 405


async def test_stopping_frees_the_port(admin: Admin) -> None:
    await admin.stop_server()
    port = int(admin.url.rpartition(":")[2])
    AdminServer().bind(Address("127.0.0.1", port)).close()


async def test_slab_pages_are_selected_by_offset_and_count(admin: Admin) -> None:
    path = "/api/v1/slab/pages"
    whole = (await admin.get(path)).json()
    assert (whole["page_bytes"], whole["next"], whole["pages"][0]) == (1 << 20, None, [None, 0, 0])
    assert all(row["slots"] == (1 << 20) // row["slot_bytes"] for row in whole["size_classes"])
    part = (await admin.get(f"{path}?first=7&count=2")).json()
    assert (part["first"], len(part["pages"]), part["next"]) == (7, 2, 9)
    assert (await admin.get(f"{path}?first=999999&count=16384")).json()["pages"] == []
    for query in ("first=-1", "first=x", "count=0", "count=16385", "first=" + "9" * 40):
        assert (await admin.get(f"{path}?{query}")).status_code == 400


async def test_environment_cannot_set_the_trusted_proxies(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Some Python images set it to `*`, which would let any client claim to use HTTPS."""
    monkeypatch.setenv("FORWARDED_ALLOW_IPS", "*")
    headers = {"X-Forwarded-Proto": "https", "Host": "node.test"}
    found = {}
    async with run_admin(tmp_path) as admin:
        for peer in ("127.0.0.1", "127.0.0.2"):  # A local proxy, then any other peer.
            transport = httpx.AsyncHTTPTransport(verify=False, local_address=peer)
            async with make_http_client(transport=transport) as client:
                response = await client.post(
                    f"{admin.url}/api/v1/session", json={"code": "x"}, headers=headers
                )
            found[peer] = response.json()["code"]
    assert found == {"127.0.0.1": "code_invalid", "127.0.0.2": "session_requires_tls"}


async def test_only_incomplete_request_headers_time_out(
    admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "HEADER_TIMEOUT_S", 0.2)
    whole = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
    for sent in (b"", whole[:-2], b"a" * 4_000):
        reader, writer = await asyncio.open_connection("127.0.0.1", int(admin.url.split(":")[2]))
        writer.write(sent)
        with contextlib.suppress(ConnectionResetError):
            assert await asyncio.wait_for(reader.read(), 10) == b""
        writer.close()
        with contextlib.suppress(ConnectionResetError):
            await writer.wait_closed()
    async with make_http_client() as client:  # The client reuses one connection.
        for _ in range(3):
            assert (await client.get(f"{admin.url}/healthz")).status_code == 200
            await asyncio.sleep(0.3)


async def test_head_is_handled_like_get(admin: Admin) -> None:
    async with make_http_client() as client:
        for path in ("/healthz", "/readyz"):
            response = await client.head(admin.url + path)
            assert (response.status_code, response.content) == (200, b"")


async def test_status_has_text_ids_and_seconds(
    admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock()
    identity = replace(
        admin.services.identity,
        started_wall_ms=1_700_000_000_000,
        started_monotonic_ms=clock.monotonic_ms(),
    )
    monkeypatch.setattr(
        admin.services.edge, "upstream_stats", lambda: {"http://o": upstream_stats()}
    )
    clock.advance_ms(1_500)
    status = describe_status(replace(admin.services, identity=identity, clock=clock))
    assert (status["schema_version"], status["id"]) == (2, "1")
    assert (status["started_at"], status["uptime_s"]) == ("2023-11-14T22:13:20Z", 1.5)
    assert [(row["url"], row["first_byte_mean_s"]) for row in status["origins"]] == [
        ("http://o", None)
    ]

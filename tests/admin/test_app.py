"""Routes of the admin server, tested over a real socket."""

from __future__ import annotations

import asyncio
import contextlib
import json
from typing import Any

import httpx
import pytest

from neuro.admin import server
from neuro.admin.server import AdminServer
from neuro.cli.admin_client import fetch
from neuro.units import Address
from tests.admin.conftest import Admin


async def test_kv_store_has_its_own_readiness_check(admin: Admin) -> None:
    assert (await admin.get("/readyz/store")).status_code == 404
    admin.view.store_reasons = ["store_no_leader"]
    response = await admin.get("/readyz/store")
    body = {"ready": False, "reasons": ["store_no_leader"]}
    assert (response.status_code, response.json()) == (503, body)
    assert (await admin.get("/readyz")).status_code == 200
    admin.view.store_reasons = []
    assert (await admin.get("/readyz/store")).status_code == 200


async def test_health_only_checks_the_event_loop(admin: Admin) -> None:
    admin.view.reasons = ["draining"]
    response = await admin.get("/healthz")
    assert (response.status_code, response.text) == (200, "ok\n")


async def test_readiness_gives_503_with_reasons(admin: Admin) -> None:
    response = await admin.get("/readyz")
    assert (response.status_code, response.json()) == (200, {"ready": True, "reasons": []})
    admin.view.reasons = ["draining"]
    response = await admin.get("/readyz")
    assert (response.status_code, response.json()["reasons"]) == (503, ["draining"])


async def test_explain_is_available_to_local_clients(admin: Admin) -> None:
    query = {"url": "http://site.test/a?b"}
    async with httpx.AsyncClient(trust_env=False) as client:
        url = admin.url + "/api/v1/explain"
        # A web page cannot send this header without a CORS preflight.
        assert (await client.post(url, json=query)).status_code == 403
        headers = {"X-NeuroCache-Action": "1"}
        response = await client.post(url, json=query, headers=headers)
        assert (response.status_code, response.json()) == (200, {"asked": "/a?b"})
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
    for path, status in (("/api/v1/models", 403), ("/api/v1/explain", 413)):
        body = b" " * (8 << 20)
        response = await asyncio.to_thread(
            fetch, address, path, timeout_ms=30_000, method="POST", body=body
        )
        assert response[0] == status


async def test_access_patterns_are_available_to_local_clients(admin: Admin) -> None:
    async with httpx.AsyncClient(trust_env=False) as client:
        url = admin.url + "/api/v1/patterns"
        headers = {"X-NeuroCache-Action": "1"}
        assert (await client.post(url)).status_code == 403
        response = await client.post(url, headers=headers)
        assert (response.status_code, response.json()["code"]) == (409, "patterns_off")
        admin.view.store_reasons = []
        response = await client.post(url, headers=headers)
        assert (response.status_code, response.json()) == (200, {"sessions": [20]})
        for count in ("0", "1001", "x", "-1", "99999999"):
            response = await client.post(f"{url}?count={count}", headers=headers)
            assert (response.status_code, response.json()["code"]) == (400, "patterns_invalid")


async def test_metrics_and_status_are_given(admin: Admin) -> None:
    response = await admin.get("/metrics")
    assert response.text == "x_total 1\n"
    assert response.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert json.loads((await admin.get("/api/v1/status")).text) == {"id": "1"}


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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bound", "refused", "accepted"),
    [("127.0.0.1", PUBLIC + PRIVATE, OWN + DIRECT), ("0.0.0.0", PUBLIC, OWN + PRIVATE + DIRECT)],
)
async def test_dns_rebinding_reads_nothing(
    bound: str, refused: tuple[str, ...], accepted: tuple[str, ...]
) -> None:
    """DNS rebinding from a browser on this host or on the network."""
    admin = Admin(names=("node-1.example",))
    admin.url = f"http://127.0.0.1:{admin.server.bind(Address(bound, 0)).port}"
    await admin.server.start()
    statuses = {
        host: (await admin.get("/api/v1/status", host=host)).status_code
        for host in refused + accepted
    }
    told = (await admin.get("/metrics", host="evil.example")).json()["error"]
    await admin.server.stop()
    assert statuses == dict.fromkeys(refused, 421) | dict.fromkeys(accepted, 200)
    assert "--admin-names" in told


async def test_cross_origin_requests_are_rejected(admin: Admin) -> None:
    own = admin.url
    for origin in ("http://evil.example", "null", own.replace("http", "http://x@http"), own + "1"):
        assert (await admin.get("/api/v1/status", origin=origin)).status_code == 403
    assert (await admin.get("/api/v1/status", origin=own)).status_code == 200


async def test_reload_requires_a_header_that_needs_a_preflight(admin: Admin) -> None:
    url = admin.url + "/api/v1/config/reload"
    async with httpx.AsyncClient(trust_env=False) as client:
        assert (await client.post(url)).status_code == 403
        assert (await client.get(url)).status_code == 405
        assert admin.view.reloads == []
        field = {"X-NeuroCache-Action": "1"}
        assert (await client.post(url + "?dry_run=1", headers=field)).status_code == 200
        admin.view.faults = ["a"]
        assert (await client.post(url, headers=field)).status_code == 422
        # The browser sends a CORS preflight, which is not granted.
        requested = await client.options(url, headers={"Origin": "http://evil.example"})
        assert "access-control-allow-origin" not in requested.headers
    assert admin.view.reloads == [("admin 127.0.0.1", True), ("admin 127.0.0.1", False)]


async def test_rebound_configured_name_is_not_local() -> None:
    """DNS rebinding with a host name that the operator has configured for the node."""
    admin = Admin(names=("evil.example",))
    port = admin.server.bind(Address("0.0.0.0", 0)).port
    await admin.server.start()
    admin.url = f"http://127.0.0.1:{port}"
    headers = {"X-NeuroCache-Action": "1", "Host": f"evil.example:{port}"}
    refused = await admin.get("/api/v1/top", **headers)
    async with httpx.AsyncClient(trust_env=False) as client:
        reload = await client.post(admin.url + "/api/v1/config/reload", headers=headers)
    del headers["Host"]
    accepted = await admin.get("/api/v1/top", **headers)
    await admin.server.stop()
    assert (refused.status_code, reload.status_code, accepted.status_code) == (403, 403, 200)
    assert admin.view.reloads == []


async def test_active_configuration_is_shown(admin: Admin) -> None:
    assert (await admin.get("/api/v1/config")).json() == {"node.id": "1"}


async def test_unknown_paths_and_methods_are_rejected(admin: Admin) -> None:
    assert (await admin.get("/nothing")).status_code == 404
    async with httpx.AsyncClient(trust_env=False) as client:
        assert (await client.post(admin.url + "/readyz")).status_code == 405


async def test_stopping_twice_is_fine_and_frees_the_port(admin: Admin) -> None:
    await admin.server.stop()
    await admin.server.stop()
    port = int(admin.url.rpartition(":")[2])
    again = AdminServer(admin.view)
    again.bind(Address("127.0.0.1", port))
    await again.stop()


async def test_slab_pages_are_selected_by_offset_and_count(admin: Admin) -> None:
    path = "/api/v1/slab/pages"
    assert (await admin.get(path)).json() == {"first": 0, "count": 4096}
    assert (await admin.get(f"{path}?first=7&count=16384")).json() == {"first": 7, "count": 16384}
    for query in ("first=-1", "first=x", "count=0", "count=16385", "first=" + "9" * 40):
        assert (await admin.get(f"{path}?{query}")).status_code == 400


async def test_environment_cannot_set_the_trusted_proxies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Some Python images set it to `*`, which would let any client claim to be local."""
    monkeypatch.setenv("FORWARDED_ALLOW_IPS", "*")
    admin = Admin()
    url = f"http://{admin.server.bind(Address('127.0.0.1', 0))}/api/v1/session"
    await admin.server.start()
    headers = {"X-NeuroCache-Action": "1", "X-Forwarded-For": "192.0.2.1"}
    found = {}
    for peer in ("127.0.0.1", "127.0.0.2"):  # A local proxy, then any other peer.
        transport = httpx.AsyncHTTPTransport(local_address=peer)
        async with httpx.AsyncClient(transport=transport) as client:
            found[peer] = (await client.get(url, headers=headers)).json()["is_local"]
    await admin.server.stop()
    assert found == {"127.0.0.1": False, "127.0.0.2": True}


@pytest.mark.slow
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
    async with httpx.AsyncClient(trust_env=False) as client:  # The client reuses one connection.
        for _ in range(3):
            assert (await client.get(f"{admin.url}/healthz")).status_code == 200
            await asyncio.sleep(0.3)

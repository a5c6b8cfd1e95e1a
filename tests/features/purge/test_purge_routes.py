"""The admin API's purge endpoint: its statuses, and the alerts about rejected requests."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from fastapi import FastAPI

from neuro.engine.http.bearer_auth import Tokens
from neuro.features.purge.feature import PurgeFeature
from neuro.features.purge.routes import router
from tests.features.purge.purge_node import Node, Nodes

pytestmark = pytest.mark.virtual_time


async def post(
    node: Node, token: str = "secret", *, is_serving: bool = True, **document: object
) -> tuple[int, Any]:
    edge = SimpleNamespace(is_serving=asyncio.Event())
    if is_serving:
        edge.is_serving.set()
    app = FastAPI(routes=list(router.routes), openapi_url=None)
    app.state.tokens = Tokens(for_purges=("secret",))
    app.state.services = SimpleNamespace(edge=edge, features={PurgeFeature: node.feature})
    request = httpx.Request(
        "POST",
        "http://localhost/api/v1/purge",
        json=document,
        headers={"Authorization": f"Bearer {token}"},
    )
    response = await httpx.ASGITransport(app).handle_async_request(request)
    await response.aread()
    return response.status_code, response.json()


def list_alerts(node: Node) -> list[str]:
    return [f"{alert['level']}: {alert['text']}" for alert in node.feature.list_alerts(None)]


async def test_request_purges_what_it_names_unless_it_is_a_dry_run(standalone: Node) -> None:
    status, report = await post(standalone, all=True, dry_run=True)
    assert (status, report["objects"], standalone.list_served()) == (200, 4, "abcd")
    await post(standalone, urls=["http://site.test/a"], prefixes=["http://site.test/b"])
    await post(standalone, tags=["c"], soft=True)
    assert standalone.list_served() == "Cd"
    assert standalone.feature.history.recent[0].actor == "admin 127.0.0.1"


async def test_status_says_why_a_purge_has_failed(nodes: Nodes) -> None:
    node, _ = await nodes.start(2)
    assert (await post(node, urls=["no-url"]))[0] == 400
    assert (await post(node, all=True, is_serving=False))[0] == 503
    node.disk.fail()
    assert (await post(node, all=True))[0] == 500
    node.member.disconnect()
    assert (await post(node, all=True))[0] == 503
    await node.stop()
    assert (await post(node, all=True))[0] == 503


async def test_alert_about_a_token_ends_with_any_authorized_request(standalone: Node) -> None:
    assert (await post(standalone, "wrong", all=True))[0] == 401
    (alert,) = list_alerts(standalone)
    assert alert.startswith("notice: a purge from 127.0.0.1 on the admin API was denied")
    await post(standalone, urls=["no-url"], dry_run=True)
    assert (list_alerts(standalone), standalone.list_served()) == ([], "abcd")


async def test_alert_about_an_invalid_purge_ends_only_with_a_real_one(standalone: Node) -> None:
    await post(standalone, urls=["no-url"])
    await post(standalone, all=True, dry_run=True)
    (alert,) = list_alerts(standalone)
    assert alert.startswith("notice: ")
    assert "invalid URL `no-url`" in alert
    await post(standalone, all=True)
    assert not list_alerts(standalone)

"""The operations that the CDN adds to the KV API."""

from __future__ import annotations

import re

import pytest

from neuro.cluster.lifecycle.kv_extensions import make_extensions
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.client_protocol.permissions import ClientRole, Forbidden, check_allowed
from neuro.kvstore.server.server import ClientApi
from tests.kvstore.driver.memory_replica import MemoryCluster
from tests.support.repository import ROOT

ALWAYS_SERVED = ("rotate", "secret_names", "backup")
ADDED = [*make_extensions().calls, *make_extensions().streams]


def make_server() -> ClientApi:
    replica = MemoryCluster().replicas[0]
    return ClientApi(replica, replica.machine, make_extensions())


def test_the_reference_page_lists_every_operation() -> None:
    page = (ROOT / "docs/reference/kv-api.md").read_text()
    table = page.split("## Operations")[1].split("##")[0]
    rows = [line.split("|")[1] for line in table.splitlines() if line.startswith("| `")]
    listed = {name for row in rows for name in re.findall(r"`(\w+)`", row)} - {"op"}
    api = make_server()
    built_in = [
        *api.requests.writes,
        *api.requests.reads,
        *api.requests.calls,
        *api.streams.handlers,
    ]
    assert sorted(listed) == sorted([*built_in, *ADDED, *ALWAYS_SERVED, "cancel"])


def test_added_operations_require_the_admin_role() -> None:
    for op in (*ADDED, *ALWAYS_SERVED):
        with pytest.raises(Forbidden):
            check_allowed(ClientRole.WRITER, op)


async def test_requests_that_a_node_cannot_serve_are_rejected_with_the_reason() -> None:
    api = make_server()
    async with api, Client([f"127.0.0.1:{api.address[1]}"], timeout_ms=60_000) as client:
        for op in ADDED:
            with pytest.raises(InvalidRequest, match="use a member that"):
                await client.call(op)
        with pytest.raises(InvalidRequest, match="expected 1 to 65535"):
            await client.call("member_change", changes=[{"kind": "add_learner", "node": 65_536}])

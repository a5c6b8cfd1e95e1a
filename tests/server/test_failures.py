"""Tests that a node with failed background tasks does not report itself healthy."""

from __future__ import annotations

import asyncio
import io
from pathlib import Path

from neuro.config import load_config
from neuro.engine.background_tasks import BackgroundTasks
from neuro.server.admin.server import AdminServer
from neuro.server.node import Node
from neuro.server.reports.alerts import FAILURE_S, evaluate_alerts
from neuro.server.reports.node_status import describe_live
from neuro.telemetry.logging_setup import start_logs
from neuro.util.tasks import keep_running
from tests.support.lifecycle import enter_service, exit_service
from tests.support.waiting import Until


async def fail() -> None:
    raise KeyError("http://site.test/?token=secret")


async def test_failed_work_of_any_kind_is_counted_and_needs_attention(
    tmp_path: Path, until: Until
) -> None:
    flags = {"--id": "1", "--data": str(tmp_path), "--memory": "32MiB", "cluster.enabled": "false"}
    flags |= {"--edge": "127.0.0.1:0", "--admin": "127.0.0.1:0"}
    loaded = load_config(flags, {}, directory=tmp_path)
    logs = start_logs("info", "json", node_id=1, stream=io.StringIO())
    node = Node(loaded, lambda: loaded, AdminServer(), log_records_dropped=lambda: 0)
    await enter_service(node)
    try:
        services = node.services
        assert describe_live(services)["alerts"] == []
        BackgroundTasks().spawn(fail())
        loop = keep_running(fail, "a loop", restart_delay_s=FAILURE_S)
        asyncio.get_running_loop().call_soon(lambda: flags["a callback"])
        await until(
            lambda: b"neurocache_unhandled_exceptions_total 3" in services.monitors.metrics.render()
        )
        loop.cancel()
        live = describe_live(services)
    finally:
        await exit_service(node)
        logs.stop()
    (row,) = live["alerts"]
    assert "3, most recently `KeyError`" in row["text"]
    assert "secret" not in str(live)
    assert live["status"]["failures"] is not None
    live["status"]["failures"]["last_ago_s"] = FAILURE_S
    assert evaluate_alerts(live["status"], []) == []

"""All services of a node start, reload and stop together, and a feature can be removed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest

import neuro
from neuro.config.load import load_config
from neuro.features.learning.counts.table_file import TableFile
from neuro.features.tls.internal_ca import issue_local
from neuro.server.admin.server import AdminServer
from neuro.server.assembly import FEATURES
from neuro.server.node import Node
from neuro.util.service import Service, run_tasks
from tests.support.edge import poll_until
from tests.support.http_client import make_http_client
from tests.support.node_process import list_open_files

CONFIGURATION = """
admin.bind = "127.0.0.1:0"
edge = {{ bind = "127.0.0.1:0", threads = 1 }}
cluster.enabled = false
log = {{ access = true, access_file = "{directory}/{name}.log" }}
https.names = ["{name}.test"]
policy.goal = "{goal}"

[[site]]
hosts = ["*"]
respond = [{{ status = 200, body = "{name}" }}]
"""


def write_config(directory: Path, name: str, goal: str) -> Path:
    file = directory / "node.toml"
    file.write_text(CONFIGURATION.format(directory=directory, name=name, goal=goal))
    return file


def make_node(directory: Path) -> Node:
    flags = {"--data": str(directory / "data"), "--cache-size": "32MiB"}
    load = partial(load_config, flags, {}, config_file=write_config(directory, "old", "hits"))
    return Node(load(), load, AdminServer(), log_records_dropped=lambda: 0)


async def observe(node: Node, client: httpx.AsyncClient) -> tuple[str, bool, str]:
    """Return the site's body, whether the certificate has the new name, and the goal."""
    identity = node.services.identity
    api = f"http://{identity.admin_address}/api/v1"
    token = (node.services.reloader.loaded.config.node.data_dir / "token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}"}
    status = (await client.get(f"{api}/status", headers=headers)).json()
    (certificate,) = status["https"]["certificates"]
    goal = (await client.get(f"{api}/policy", headers=headers)).json()["goal"]
    page = await client.get(f"http://{identity.edge_address}/")
    return page.text, "new.test" in certificate["names"], goal


def list_open_names(directory: Path) -> set[str]:
    targets = list_open_files(os.getpid())
    return {target.name for target in targets if target.is_relative_to(directory)}


async def fail(*_: Any) -> None:
    raise OSError("injected")


@pytest.mark.slow
async def test_reload_that_fails_in_any_service_changes_none(tmp_path: Path) -> None:
    async with make_node(tmp_path) as node, make_http_client() as client:
        services = node.services
        write_config(tmp_path, "new", "bytes")
        for service in (*services.features, services.access_log, services.edge):
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(service, "prepare", fail)
                assert (await services.reloader.run(by="test")).errors == ("injected",)
            assert await observe(node, client) == ("old", False, "hits"), service
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(services.edge.log_writer, "configure", Mock(side_effect=OSError("busy")))
            assert (await services.reloader.run(by="test")).errors == ("busy",)
        assert await observe(node, client) == ("old", False, "hits")
        await poll_until(lambda: "new.log" not in list_open_names(tmp_path))
        assert not (tmp_path / "new.log").read_text()

        assert (await services.reloader.run(by="test")).is_applied
        assert await observe(node, client) == ("new", True, "bytes")
    assert (tmp_path / "new.log").read_text()


async def test_certificate_that_only_the_engine_rejects_changes_no_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def issue_corrupt(*arguments: Any) -> Any:
        issued = issue_local(*arguments)
        return replace(issued, served=replace(issued.served, key_pem=b"corrupt", kind=b""))

    async with make_node(tmp_path) as node, make_http_client() as client:
        monkeypatch.setattr("neuro.features.tls.internal_ca.issue_local", issue_corrupt)
        write_config(tmp_path, "new", "bytes")
        (error,) = (await node.services.reloader.run(by="test")).errors
        assert "edge engine" in error
        assert await observe(node, client) == ("old", False, "hits")


@pytest.mark.parametrize("failing", [None, next(iter(FEATURES)), list(FEATURES)[-1]])
async def test_stop_or_failed_start_leaves_no_task_or_file(
    failing: type[Service] | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks = asyncio.all_tasks()
    if failing:
        monkeypatch.setattr(failing, "__aenter__", fail)
    with pytest.raises(OSError, match="injected") if failing else contextlib.nullcontext():
        async with make_node(tmp_path):
            assert asyncio.all_tasks() > tasks
    assert asyncio.all_tasks() == tasks
    await poll_until(lambda: not list_open_names(tmp_path))


async def test_service_stops_completely_if_its_owner_fails() -> None:
    events = []

    class Worker(Service):
        async def _lifespan(self) -> Any:
            async with run_tasks(asyncio.Event().wait):  # type: ignore[arg-type]
                yield
            events.append("stopped")

    with pytest.raises(OSError, match="injected"):
        async with Worker():
            await fail()
    assert events == ["stopped"]


async def test_http3_port_is_open_while_the_node_joins_its_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def join(node: Node) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", node._edge.port))

    monkeypatch.setattr(Node, "_join_cluster", join)
    async with make_node(tmp_path):
        pass


async def test_saved_counts_are_restored_only_once_their_sites_are_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, titles = make_node(tmp_path), asyncio.Queue[str]()

    async def load(_: TableFile) -> None:
        await titles.put(node._edge.sites.find_title(b"a.test"))

    monkeypatch.setattr(TableFile, "load", load)
    async with node:
        assert await titles.get() == "default"


async def check_reduced_node(directory: Path) -> None:
    assert Path(neuro.__file__).is_relative_to(directory)
    async with make_node(directory) as node, make_http_client() as client:
        assert await observe(node, client) == ("old", False, "hits")
        for path in ("/readyz", "/metrics", "/api/v1/openapi.json"):
            response = await client.get(f"http://{node.services.identity.admin_address}{path}")
            assert response.status_code == 200, path


@pytest.mark.slow
def test_node_runs_without_the_packages_that_are_removed_from_the_assembly(tmp_path: Path) -> None:
    source = Path(neuro.__file__).parent
    package = shutil.copytree(source, tmp_path / "neuro")
    (package / "_core").symlink_to(source.parent / "_core")
    assembly = package / "server/assembly.py"
    text = re.sub(r"(?ms)^    AdviceFeature: .*?^    \),\n", "", assembly.read_text())
    lines = text.splitlines(keepends=True)
    for name, kind in ("advice", "Advice"), ("images", "Image"), ("dns", "Dns"):
        shutil.rmtree(package / "features" / name)
        lines = [line for line in lines if f"{kind}Feature" not in line]
    assembly.write_text("".join(lines))
    code = (
        "import asyncio, pathlib, neuro.cli.serve, neuro.cli.local.doctor, neuro.cli.ctl.status\n"
        "from tests.server.test_services import check_reduced_node\n"
        "asyncio.run(check_reduced_node(pathlib.Path.cwd()))\n"
        "import sys; assert not {'neuro.features.advice', 'neuro.features.dns', 'neuro.features.images'} & set(sys.modules)"
    )
    environment = os.environ | {"PYTHONPATH": str(source.parent)}
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=environment, check=True)

"""This version opens the real data directories of earlier releases, and loses nothing.

tests/support/release_data.py makes the archives. The nodes' clocks are set to the time at which an
archive was made, so that its certificates, sessions and statistics do not expire.
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import functools
import itertools
import json
import os
import re
import shutil
import signal
import socket
import sqlite3
import sys
import tarfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.config import data_files
from neuro.edge.origins import health_store
from neuro.edge.origins.health_check import HealthSnapshot
from neuro.engine.storage.data_format import check_data_format, raise_data_format
from neuro.features.freshness.watching.saved_sites import load_sites, save_sites
from neuro.telemetry.request_history_store import RATE_COLUMNS, HistoryStore
from neuro.util.stored_format import HEAD_BYTES, UNREADABLE_SUFFIX, is_leftover
from tests.support.node_process import request, wait_until
from tests.support.release_data import (
    ARCHIVES,
    PAGE,
    PASSWORD,
    RAFT_PORT,
    UPLOADS,
    Node,
    fill,
    serving_origin,
    start,
)
from tests.support.repository import ROOT
from tests.support.stepped_clock import clock, step

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["clock"]

NAMES = sorted(path.name.removesuffix(".tar.zst") for path in ARCHIVES.iterdir())
UNCHANGED = (
    *("name", "token", "https/ca/*", "tls/*.pem", "tls/*.key", "models/*.model", "models/active"),
    *("eviction-weights", "training.json"),
)
"""Files that a node has no reason to write in these tests."""
NOT_ARCHIVED = {
    *("restored-from", "retired-local-ca", "certified-names", "pending-purges"),
    *("sessions", "origin-health"),
}
"""Formats that the archives lack. The first ones are plain text, the sessions are also in the Raft
log, and the origins' health has its own test below.
"""
DIRECT_WRITERS = {
    *("util/stored_format", "engine/storage/purge_journal", "server/auth_token_loader"),
    *("features/purge/outbox", "features/freshness/settings_changes"),
    *("features/freshness/watching/histories", "features/rollout/revision_store"),
    *("features/tls/internal_ca", "features/tls/pem_index", "features/learning/gpt/model_store"),
    *("features/learning/counts/table_file", "cluster/system/local_table"),
    *("cluster/pki/cert_renewal", "cluster/join/key_list_sync", "cluster/join/managed_ca"),
}
"""The modules of a node that replace files without `StoredFormat.write`. The files are declared."""


@pytest.fixture(autouse=True)
def own_addresses() -> Iterator[None]:
    """Run one of these tests at a time, because the nodes in an archive have fixed addresses."""
    with Path(__file__).open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def unpack(name: str, directory: Path) -> tuple[list[Node], dict[str, Any]]:
    with tarfile.open(ARCHIVES / f"{name}.tar.zst") as archive:
        archive.extractall(directory, filter="tar")
    facts = json.loads((directory / "facts.json").read_bytes())
    nodes = []
    for file in sorted(directory.glob("*/node.toml")):
        file.write_text(file.read_text().replace(facts["home"], str(directory)))
        nodes.append(Node(file.parent, f"{facts['network']}.{file.parent.name}"))
    return nodes, facts


@contextlib.contextmanager
def running(nodes: list[Node]) -> Iterator[None]:
    try:
        start(nodes)
        yield
        for node in nodes:
            node.stop()
    finally:
        for node in nodes:
            node.stop(signal.SIGKILL)


def read_files(node: Node, *patterns: str) -> dict[Path, bytes]:
    paths = (path for pattern in patterns for path in node.data.glob(pattern))
    return {path: path.read_bytes() for path in paths if path.is_file()}


def list_undeclared_files(data: Path) -> set[Path]:
    patterns = [each.pattern for each in data_files.list_formats()]
    declared = (data.glob(each) for each in (*patterns, *data_files.UNVERSIONED_PATTERNS))
    found = {path for path in data.rglob("*") if path.is_file() and not is_leftover(path)}
    return found.difference(*declared)


def read_versions(data: Path) -> Iterator[tuple[str, int]]:
    for stored in data_files.list_formats():
        for path in stored.list_files(data):
            with path.open("rb") as file:
                yield stored.name, stored.parse_version(file.read(HEAD_BYTES))


def visit(node: Node, host: str, path: str, **headers: str) -> tuple[int, bytes]:
    status, _, body = request(node.edge, "GET", path, None, PAGE | {"Host": host} | headers)
    return status, body


def check_uploads(node: Node) -> None:
    wait_until(lambda: node.send_object("GET", "small.js")[0] == 200, "uploads are served")
    status, _, content = node.send_object("GET", "large.bin", Range="bytes=0-1,200000-200001")
    assert (status, content.lower().count(b"content-range")) == (206, 2)
    for name, body in UPLOADS.items():
        assert node.send_object("GET", name, Range="bytes=2-9")[::2] == (206, body[2:10])
        status, headers, content = node.send_object("GET", name)
        assert (status, content) == (200, body)
        assert node.send_object("GET", name, **{"If-None-Match": headers["etag"]})[0] == 304
    assert node.send_object("GET", "deleted")[0] == 404


def check_sites(node: Node, facts: dict[str, Any]) -> None:
    assert b"new" in visit(node, "a.test", "/uncached")[1]
    assert visit(node, "private.test", "/")[0] == 401
    credentials = f"Basic {base64.b64encode(PASSWORD).decode()}"
    assert visit(node, "private.test", "/", Authorization=credentials)[0] == 200
    if facts["has_misleading_site"]:
        assert visit(node, "misleading.test", "/open/page")[0] == 200
        assert visit(node, "misleading.test", "/denied/page")[0] == 403
        assert "new revisions reject it" in str(node.call("status")["alerts"])


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_a_node_opens_released_data_completely(name: str, tmp_path: Path, clock: Path) -> None:
    nodes, facts = unpack(name, tmp_path)
    step(clock, wall_s=facts["time_s"] + 5 - int(time.time()))
    before = [read_files(node, *UNCHANGED) for node in nodes]
    with serving_origin(f"{facts['network']}.9", "new"), running(nodes):
        for node in nodes:
            assert node.call("kv?key=release")["value"] == "v42"
            if name.endswith("killed"):
                assert node.call("kv?key=late")["value"] == "acknowledged"
            check_uploads(node)
            check_sites(node, facts)
            assert b"new" in visit(node, "a.test", "/purged")[1]
            models = node.call("models")
            assert ([each["active"] for each in models["models"]], models["error"]) == ([True], "")
        first = nodes[0]
        if name.endswith("killed"):
            assert first.send_object("GET", "late")[2] == b"acknowledged"
            assert b"new" in visit(first, "a.test", "/invalidated")[1]
        if name.startswith("0.7-"):  # Its metadata has another version.
            assert b"new" in visit(first, "a.test", "/kept")[1]
        if "lease" in facts:
            assert first.call_store("lease_show", lease=facts["lease"])["keys"] == ["leased"]
        assert first.call("config/revision?number=1")["text"] is not None
        assert first.call("analytics?span=year")["total"]["requests"] > facts["requests"] > 0
        session = functools.partial(
            request, first.admin, "GET", "/api/v1/session", None, facts["session"]
        )
        wait_until(lambda: json.loads(session()[2])["is_logged_in"], "the session is accepted")
    assert [read_files(node, *UNCHANGED) for node in nodes] == before
    for node in nodes:
        assert not list(node.data.rglob(f"*{UNREADABLE_SUFFIX}*")), node.read_log()
        assert not re.findall(r'"event": ?"[^"]*(?:ignored|not saved)"', node.read_log())
        assert not list_undeclared_files(node.data)
        policies = json.loads((node.data / "policy.json").read_bytes())["decisions"]
        assert policies["duration"]["updates"] >= 7
        assert (node.data / "format").read_text() == f"{data_files.DIRECTORY.tag}\n"


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in NAMES if name.endswith("cluster-stopped")])
def test_a_released_backup_is_restored(name: str, tmp_path: Path, clock: Path) -> None:
    _, facts = unpack(name, tmp_path)
    step(clock, wall_s=facts["time_s"] + 5 - int(time.time()))
    node = Node(tmp_path / "restored", f"{facts['network']}.3")
    node.write_standalone_file()
    node.run("ctl", "cluster", "restore", tmp_path / "backup")
    with running([node]):
        assert node.call("kv?key=release")["value"] == "v42"
        wait_until(lambda: visit(node, "private.test", "/")[0] == 401, "the sites are served")


@pytest.mark.slow
def test_the_archives_have_the_current_version_of_each_format(tmp_path: Path) -> None:
    """Otherwise, the next change of that format would need no migration to pass these tests."""
    archived: set[tuple[str, int]] = set()
    for name in NAMES:
        for node in unpack(name, tmp_path / name)[0]:
            archived.update(read_versions(node.data))
        shutil.rmtree(tmp_path / name)
    current = {(each.name, each.version) for each in data_files.list_formats()}
    missing = current - archived - {(name, 1) for name in NOT_ARCHIVED}
    assert not missing, "add archives of this build with tests/support/release_data.py"


@pytest.mark.slow
def test_a_node_writes_only_declared_files_and_versions(tmp_path: Path) -> None:
    node = Node(tmp_path / "1", "127.99.0.1")
    node.write_standalone_file()
    with serving_origin("127.0.0.1", "old", port=0) as origin, running([node]):
        fill(node, origin, is_standalone=True)
    assert not list_undeclared_files(node.data), "declare it in neuro/config/data_files.py"
    current = {(each.name, each.version) for each in data_files.list_formats()}
    assert set(read_versions(node.data)) <= current


def test_version_1_of_the_origin_health_is_readable() -> None:
    content = b'[[["http://10.0.0.5", "a.test", "/health"], [true, 2, 3, 4, 5.5]]]'
    expected = HealthSnapshot(is_down=True, backoff=2, failure_count=3, streak=4, open_until_s=5.5)
    assert list(health_store._decode(content).values()) == [expected]


def test_new_code_writes_files_through_a_declared_format() -> None:
    writers = {
        str(path.relative_to(ROOT / "neuro").with_suffix(""))
        for path in (ROOT / "neuro").rglob("*.py")
        if re.search(r"atomic_files import .*replac", path.read_text())
    }
    assert {name for name in writers if not name.startswith(("cli/", "testbed/"))} <= DIRECT_WRITERS


# -- Migrations that change a file


def migrate(data: Path) -> None:
    """Do what a node does to the files of 0.7 that have a newer version now."""
    check_data_format(data)
    raise_data_format(data)
    save_sites(data, load_sites(data))
    with contextlib.closing(HistoryStore(data, 1 << 20, 3_600)) as store:
        store.save_rates(store.load_rates())


def read_state(data: Path) -> object:
    with contextlib.closing(HistoryStore(data, 1 << 20, 3_600)) as store:
        rates = store.load_rates()
    with contextlib.closing(sqlite3.connect(store.file)) as database:
        totals = database.execute("SELECT * FROM totals").fetchall()
    sites = load_sites(data)
    assert totals
    assert sites
    assert {len(row) for row in rates} == {1 + len(RATE_COLUMNS)}
    return totals, rates, sites


def migrate_until_killed(data: Path, operation_count: int) -> bool:
    """Kill a migration before one of its file or database operations. False means that it ended."""
    if (child := os.fork()) == 0:
        counter = itertools.count()

        def count_operation(_frame: object, event: str, function: Any) -> None:
            names = ("open", "write", "flush", "fsync", "replace", "unlink", "commit", "close")
            is_operation = event == "c_call" and function.__name__.startswith((*names, "execute"))
            if is_operation and next(counter) == operation_count:
                os.kill(os.getpid(), signal.SIGKILL)

        sys.setprofile(count_operation)
        try:
            migrate(data)
            os._exit(0)
        finally:
            os._exit(1)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, -signal.SIGKILL)
    return code != 0


@pytest.mark.slow
def test_a_migration_survives_a_kill_at_each_operation(tmp_path: Path) -> None:
    (old,), _ = unpack("0.7-standalone-stopped", tmp_path)
    expected = read_state(old.data)
    for operation_count in itertools.count():
        (data := tmp_path / f"killed-{operation_count}").mkdir()
        for file in ("format", "name", "checks", "requests.sqlite"):
            shutil.copy(old.data / file, data)
        was_killed = migrate_until_killed(data, operation_count)
        assert read_state(data) == expected
        migrate(data)
        assert read_state(data) == expected
        assert set(read_versions(data)) == {
            ("data", 2),
            ("name", 1),
            ("checks", 3),
            ("statistics", 2),
        }
        if not was_killed:
            break
    assert operation_count > 20


@pytest.mark.slow
def test_a_failed_start_leaves_the_directory_to_the_old_release(
    tmp_path: Path, clock: Path
) -> None:
    (node,), facts = unpack("0.7-standalone-stopped", tmp_path)
    step(clock, wall_s=facts["time_s"] + 5 - int(time.time()))
    before = set(read_versions(node.data))
    port = (node.host, RAFT_PORT + 1)
    with socket.create_server(port), pytest.raises(AssertionError, match="in use"), running([node]):
        pass
    assert "cache restored" in node.read_log()
    assert set(read_versions(node.data)) == before

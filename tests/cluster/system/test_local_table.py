"""The system table in local files, and the functions that all system tables share."""

from __future__ import annotations

import errno
import stat
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.cluster.metadata import owners
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.system.local_table import DIRECTORY_NAME, LocalTable
from neuro.cluster.system.table import is_cluster_traffic_private, join_parts, split_parts
from neuro.config import load_config
from neuro.util.invariants import InvariantError
from tests.cluster.system.table_fixtures import record_changes


async def test_writes_and_deletions_are_reported_and_survive_a_restart(tmp_path: Path) -> None:
    table = LocalTable(tmp_path)
    changes = record_changes(table, owners.DNS)
    for name, value in (("dns/a", b"1"), ("dns/b", b"2"), ("tickets", b"3"), ("dns/a", None)):
        await table.put(name, value)
    assert changes == [["dns/a"], ["dns/b"], ["dns/a"]]
    (tmp_path / DIRECTORY_NAME / "dns/.interrupted").write_bytes(b"4")
    for each in (table, LocalTable(tmp_path)):
        assert each.items("") == {"dns/b": b"2", "tickets": b"3"}
        assert each.items("dns/c") == {}


async def test_other_users_cannot_read_the_files(tmp_path: Path) -> None:
    await LocalTable(tmp_path).put("account/a", b"key")
    root = tmp_path / DIRECTORY_NAME
    modes = [stat.S_IMODE((root / name).stat().st_mode) for name in (".", "account", "account/a")]
    assert modes == [0o700, 0o700, 0o600]


async def test_create_keeps_an_entry_and_discard_keeps_another_value(tmp_path: Path) -> None:
    table = LocalTable(tmp_path)
    await table.create("tickets", b"1")
    await table.create("tickets", b"2")
    await table.discard("tickets", b"2")
    assert table.get("tickets") == b"1"
    await table.discard("tickets", b"1")
    assert table.items("") == {}


@pytest.mark.parametrize("name", ["../a", "dns/../../a", "dns/.a", "dns//a", ""])
async def test_name_that_is_unsafe_as_a_path_is_rejected(tmp_path: Path, name: str) -> None:
    with pytest.raises(InvariantError):
        await LocalTable(tmp_path).put(name, b"1")


async def test_existing_file_with_an_unusual_name_can_be_deleted(tmp_path: Path) -> None:
    file = tmp_path / DIRECTORY_NAME / "copy of tickets"
    file.parent.mkdir(parents=True)
    file.write_bytes(b"1")
    await LocalTable(tmp_path).put(file.name, None)
    assert not file.exists()


def test_only_a_read_only_disk_is_tolerated_at_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(NotADirectoryError):
        LocalTable(tmp_path / "file")

    def fail(*args: object, **options: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(Path, "mkdir", fail)
    assert LocalTable(tmp_path).items("") == {}


def test_file_is_joined_only_from_all_of_its_parts() -> None:
    data = b"a" * SYSTEM_VALUE_BYTES_MAX + b"b"
    entries = dict(reversed(split_parts("models/1/", data))) | {"models/2/000": b"other"}
    assert join_parts(entries, "models/1/", len(data)) == data
    del entries["models/1/001"]
    assert join_parts(entries, "models/1/", len(data)) is None


@pytest.mark.parametrize(
    ("flags", "is_private"),
    [
        ({}, True),
        ({"cluster.raft_bind": "10.0.0.1:7000"}, False),
        ({"cluster.client_bind": "10.0.0.1:7001"}, False),
        ({"cluster.control_plane": "etcd://127.0.0.1:2379"}, True),
        ({"cluster.control_plane": "etcd://127.0.0.1:2379,10.0.0.9:2379"}, False),
    ],
)
def test_cluster_traffic_is_private_only_on_loopback_or_with_tls(
    flags: dict[str, str], is_private: bool
) -> None:
    config = load_config({"--insecure": "true", **flags}, {}).config
    assert is_cluster_traffic_private(config) is is_private
    file = Path("certificate.pem")
    with_tls = replace(
        config,
        cluster=replace(config.cluster, tls_certificate_file=file),
        etcd=replace(config.etcd, tls_ca_file=file),
    )
    assert is_cluster_traffic_private(with_tls)

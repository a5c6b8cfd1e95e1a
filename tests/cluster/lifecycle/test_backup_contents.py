"""What a backup contains, and which files can be restored."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.lifecycle.backup import BackupUnusable, read_backup, stream_backup
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.metadata.system_table import ANY_REVISION
from neuro.cluster.system.local_table import LocalTable
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.log.snapshot_format import encode_snapshot
from neuro.kvstore.state_machine import Op, make_payload
from neuro.raft import Configuration, SnapshotMeta


async def take_backup(directory: Path, entries: dict[str, bytes]) -> tuple[dict[str, Any], Path]:
    """Back up a member that applies `entries` only when it catches up. Return summary and file."""

    async def catch_up() -> None:
        live.keys.apply(1, 1, make_payload(Op.PUT, "key", b"value", 0))
        for name, value in entries.items():
            live.metadata.system.put(1, name, value, ANY_REVISION)

    live = ReplicatedState()
    driver: Any = SimpleNamespace(
        read_barrier=catch_up,
        applier=SimpleNamespace(applied_index=9),
        node=SimpleNamespace(term=2),
    )
    summary, *chunks, end = [event async for event in stream_backup(driver, live, directory, {})]
    assert end == {"event": "end"}
    file = directory / "backup"
    file.write_bytes(b"".join(chunk["data"] for chunk in chunks))
    return summary, file


def read_entries(file: Path) -> dict[str, bytes]:
    return {name: value for name, (_, value) in read_backup(file).metadata.system.items("").items()}


async def test_backup_has_keys_revisions_and_certificates_but_no_cluster_secret(
    tmp_path: Path,
) -> None:
    kept = dict.fromkeys(("config/state", "account/a", "certificate/a"), b"kept")
    private = dict.fromkeys(("join/ca", "join/tokens", "tickets", "member/1"), b"private")
    summary, file = await take_backup(tmp_path, kept | private)
    assert read_entries(file) == kept
    assert read_backup(file).keys.key_count == summary["keys"] == 1
    assert (summary["has_config"], summary["certificates"], summary["excluded"]) == (True, 1, 0)


async def test_local_files_fill_gaps_and_one_that_does_not_fit_is_counted(tmp_path: Path) -> None:
    local = LocalTable(tmp_path)
    for name in ("certificate/both", "certificate/local", "tickets"):
        await local.put(name, b"local")
    await local.put("certificate/large", bytes(SYSTEM_VALUE_BYTES_MAX + 1))
    summary, file = await take_backup(tmp_path, {"certificate/both": b"replicated"})
    assert read_entries(file) == {"certificate/both": b"replicated", "certificate/local": b"local"}
    assert (summary["has_config"], summary["certificates"], summary["excluded"]) == (False, 2, 1)


async def test_backup_fails_if_the_local_files_cannot_be_read(tmp_path: Path) -> None:
    (tmp_path / "https").touch()
    with pytest.raises(ClientError, match="cannot read"):
        await take_backup(tmp_path, {})


async def test_damaged_or_missing_file_is_not_restored(tmp_path: Path) -> None:
    _, file = await take_backup(tmp_path, {"config/state": b"state"})
    intact = file.read_bytes()
    for damaged in (b"", intact[:-1], intact.replace(b"state", b"stale")):
        file.write_bytes(damaged)
        with pytest.raises(BackupUnusable, match="cannot restore"):
            read_backup(file)
    with pytest.raises(BackupUnusable, match="cannot read"):
        read_backup(tmp_path / "missing")


def test_snapshot_of_a_member_is_identified_by_its_header(tmp_path: Path) -> None:
    file = tmp_path / "snapshot"
    meta = SnapshotMeta(9, 2, Configuration(voters=(1,)))
    file.write_bytes(b"".join(encode_snapshot(meta, {}, iter([b"any state"]))))
    with pytest.raises(BackupUnusable, match="a snapshot of one member, not a backup"):
        read_backup(file)

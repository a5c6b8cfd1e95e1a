"""`neurocache ctl cluster`: `backup`, `restore`, `verify` and `force-new`.

Except for `backup`, they work on the directory of a stopped member. The directory's lock keeps them
away from a running one.
"""

# The log modules load the native library, which `--help` does not need.
# ruff: noqa: PLC0415

import os
import re
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, BinaryIO, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.kv_connection_options import Cluster, ClusterOptions
from neuro.cli.ctl.options import Output
from neuro.cli.error_output import print_warnings
from neuro.cli.local.config_loading import ACCEPT_SERVE_OPTIONS, load
from neuro.cli.output_formats import print_one
from neuro.cli.typer_extensions import App, fail
from neuro.errors import NeuroCacheError
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.client_protocol.json_bytes import parse_bytes
from neuro.util import file_status
from neuro.util.atomic_files import replacing_file
from neuro.util.units import format_count, format_size_rounded

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.kvstore.log.filesystem_interface import RealDisk

VERIFIED: Final = (
    "cluster_id", "node", "first_index", "last_index", "segment_count", "torn_bytes",
    "snapshot_index", "snapshot_bytes",
)  # fmt: skip
BACKED_UP: Final = ("has_config", "certificates", "keys")
BACKUP_SILENCE_S: Final = 30.0
"""Long enough for a member to read the next chunk from a busy disk."""
_CLUSTER_ID: Final = re.compile(r"[0-9A-Za-z][0-9A-Za-z._-]{0,63}", re.ASCII)


def _parse_cluster_id(text: str) -> str:
    if _CLUSTER_ID.fullmatch(text) is None:
        raise typer.BadParameter(f"expected 1 to 64 letters, digits, `.`, `_` or `-`, got `{text}`")
    return text


Directory = Annotated[
    Path,
    typer.Argument(metavar="DIRECTORY", help="The `raft` directory in the node's data directory."),
]
OutputFile = Annotated[str, typer.Argument(metavar="FILE", help="Output file; `-` for stdout.")]
ClusterId = Annotated[
    str,
    typer.Option(
        "--cluster-id", metavar="NAME", parser=_parse_cluster_id, help="ID of the new cluster."
    ),
]
RaftAddress = Annotated[
    str,
    typer.Option(
        "--address", metavar="HOST:PORT", help="Address at which future members reach this member."
    ),
]

app = App()


@app.command(
    "backup",
    examples=[
        "ctl cluster backup cdn.backup",
        "ctl cluster backup - | ssh vault 'cat > cdn.backup'",
    ],
)
def backup(*, file: OutputFile, cluster: Cluster, output: Output) -> None:
    """Save the sites, certificates, secrets and KV store to a file.

    `neurocache up --restore FILE` creates a new cluster from it. The file appears only when it is
    complete. It contains private keys, so only you can read it.
    """
    size_bytes, summary = _save(cluster, file)
    if not summary["has_config"]:
        fix = "back up the node's configuration file too"
        print_warnings([f"the backup has no sites, as there is no cluster configuration; {fix}"])
    if summary["excluded"]:
        excluded = format_count(summary["excluded"], "certificate")
        print_warnings([f"{excluded} did not fit into the backup"])
    if file == "-":
        return
    row = {"file": file, "size_bytes": size_bytes} | {name: summary[name] for name in BACKED_UP}
    if output in ("json", "jsonl"):
        print_one(output, (), row)
        return
    print(
        f"Saved {file} ({format_size_rounded(size_bytes)}). Cluster configuration: "
        f"{'yes' if row['has_config'] else 'no'}, ACME certificates: {row['certificates']}, "
        f"KV keys: {row['keys']}.\n"
        "The file contains private keys. Keep it encrypted, on another host."
    )


def _save(cluster: ClusterOptions, file: str) -> tuple[int, dict[str, Any]]:
    """Download a backup to a private file or stdout. Return its size and its summary."""
    if file == "-":
        return _download(cluster, sys.stdout.buffer)
    try:
        with replacing_file(Path(file), mode=0o600) as stream:
            return _download(cluster, stream)
    except OSError as error:
        raise ClientError(f"cannot write `{file}`: {error.strerror}") from error


def _download(cluster: ClusterOptions, stream: BinaryIO) -> tuple[int, dict[str, Any]]:
    size_bytes, first = 0, dict[str, Any]()
    for event in cluster.connect().stream("backup", silence_s=BACKUP_SILENCE_S):
        first = first or event
        if event.get("event") == "end":
            return size_bytes, first
        data = parse_bytes(event, "data") or b""
        size_bytes += len(data)
        stream.write(data)
    raise ClientError("the download is incomplete")


@app.command(
    "restore",
    context_settings=ACCEPT_SERVE_OPTIONS,
    examples=["ctl cluster restore cdn.backup", "ctl cluster restore cdn.backup --data ./data"],
)
def restore(
    ctx: typer.Context,
    *,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="File from `ctl cluster backup`.")],
    output: Output,
) -> None:
    """Restore a backup as a single node, or as the first member of a manual cluster.

    The data directory, node ID and cluster name are those that `neurocache serve` would use. Pass
    the node's usual options after FILE. An existing Raft log is never overwritten. To create a
    cluster with a managed CA, use `neurocache up --restore FILE` instead.
    """
    from neuro.cluster.lifecycle.raft_control_plane import DIRECTORY_NAME, format_own_address
    from neuro.kvstore.log import offline_recovery
    from neuro.kvstore.state_machine import make_recovery_payload

    config = load(ctx.args).config
    _check_restorable(config)
    node, data_dir = config.node.id, config.node.data_dir
    directory, address = data_dir / DIRECTORY_NAME, format_own_address(config)
    command = make_recovery_payload(time.time())
    try:
        _create_data_directory(data_dir, config.node.user)
        with closing(_open_disk(directory, must_exist=False)) as disk:
            try:
                index = offline_recovery.restore(
                    disk, file, config.cluster.name, node, address, first_command=command
                )
            finally:
                _give_to_owner(directory)  # Even a failure leaves the lock file.
            _purge_all(directory)
    except offline_recovery.NotUsable:
        fix = f"move `{data_dir}` away, or choose another directory with `--data DIR`"
        fail(f"`{data_dir}` already has a Raft log", fix, exit_codes.FAILED)
    except OSError as error:
        raise NeuroCacheError(f"cannot restore `{file}`: {error}") from error
    if output in ("json", "jsonl"):
        print_one(output, (), {"index": index, "node": node, "data_dir": str(data_dir)})
    else:
        print(f"Restored {file} to {data_dir} as node {node}. Start the node as usual.")


def _check_restorable(config: Config) -> None:
    cluster = config.cluster
    if not cluster.enabled or cluster.control_plane:
        fail("this node has no Raft log", "remove `--no-cluster` and `cluster.control_plane`")
    if cluster.managed_ca:
        fail("this node was set up by `up` or `join`", "neurocache up --restore FILE")
    if cluster.join or len(cluster.peers or ()) > 1:
        fail(
            "this node is configured as one of several members, but a restore starts a new cluster",
            "remove `--join`, and list only this node in `--peers`",
        )


@app.command("verify", examples=["ctl cluster verify data/raft --json"])
def verify(*, directory: Directory, output: Output) -> None:
    """Check the log and the snapshot of a stopped member for corruption.

    If there is any, print its position and exit with code 1.
    """
    from neuro.kvstore.log import offline_recovery

    with closing(_open_disk(directory)) as disk:
        found = offline_recovery.verify(disk)
    print_one(output, VERIFIED, {name: getattr(found, name) for name in VERIFIED})


@app.command("force-new", examples=["ctl cluster force-new data/raft --cluster-id rescued --yes"])
def force_new(
    *,
    directory: Directory,
    cluster_id: ClusterId,
    address: RaftAddress = "",
    is_confirmed: Annotated[
        bool, typer.Option("--yes", help="Confirm. Without this option, nothing is changed.")
    ] = False,
    output: Output,
) -> None:
    """UNSAFE: Make a stopped member the only member of a new cluster.

    Writes that only the other members had are lost, and those members can never rejoin. The node's
    cache is purged, because the node may have missed purges.
    """
    from neuro.kvstore.log import offline_recovery
    from neuro.kvstore.state_machine import make_recovery_payload

    if not is_confirmed:
        fail("this discards all writes that only other members have", "add `--yes` to confirm")
    with closing(_open_disk(directory)) as disk:
        command = make_recovery_payload(time.time())
        configuration = offline_recovery.force_new(disk, cluster_id, address, first_command=command)
        _purge_all(directory)
    row = {"cluster_id": cluster_id, "node": configuration.voters[0]}
    print_one(output, ("cluster_id", "node"), row)


def _open_disk(directory: Path, *, must_exist: bool = True) -> RealDisk:
    from neuro.engine.storage.data_format import check_data_format
    from neuro.kvstore.log.filesystem_interface import RealDisk

    if file_status.is_dir(directory / "raft"):
        fail(f"`{directory}` is a node's data directory", f"pass `{directory / 'raft'}`")
    if must_exist and not file_status.is_dir(directory):
        raise ClientError(f"`{directory}` is not a directory: expected a member's `DATA/raft`")
    check_data_format(directory.resolve().parent)
    try:
        return RealDisk(directory)
    except OSError as error:
        reason = error.strerror or error
        raise ClientError(f"cannot open `{directory}`; it may be in use: {reason}") from error


def _purge_all(directory: Path) -> None:
    """Purge the node's cache, which may hold responses that were purged on other nodes."""
    from neuro.features.purge.log import PURGE_LOG_NAME, LocalPurgeLog

    path = directory.resolve().parent / PURGE_LOG_NAME
    if file_status.exists(path):
        with closing(LocalPurgeLog(path)) as log:
            log.purge_all("the cluster lost its log")


def _create_data_directory(data_dir: Path, user_name: str | None) -> None:
    """Create the data directory. If it is empty and belongs to root, give it to the node's user."""
    from neuro.config.sections.node import default_data_home
    from neuro.server.supervisor.privileges import find_user

    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    is_used = any(each.name != "lost+found" for each in data_dir.iterdir())
    if is_used or os.geteuid() != 0 or data_dir.is_symlink() or data_dir.stat().st_uid != 0:
        return
    if user_name:
        user = find_user(user_name)
        os.lchown(data_dir, user.pw_uid, user.pw_gid)
    elif data_dir.parent == default_data_home(os.environ):
        state = data_dir.parent.stat()  # systemd gives it to the unit's user.
        os.lchown(data_dir, state.st_uid, state.st_gid)


def _give_to_owner(directory: Path) -> None:
    """If running as root, give the files to the owner of the data directory, who runs the node."""
    if os.geteuid() == 0:
        owner = directory.resolve().parent.stat()
        for path in (directory, *directory.iterdir()):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)

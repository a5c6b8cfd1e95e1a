"""The three ways in which `neurocache up` writes the files of a cluster's first member.

It starts from the sites on the command line, from a backup, or from a node that ran with `serve`.
Each way creates a new CA and writes the node's configuration file last.
"""

from __future__ import annotations

import json
import secrets
import shutil
import stat
import tempfile
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cli.setup import install_layout as homes
from neuro.cli.setup.install_layout import Home, Settings
from neuro.cli.setup.service_launcher import stop_unit
from neuro.cluster.join.join_server import MEMBER_DAYS
from neuro.cluster.lifecycle.backup import BackupUnusable, read_backup
from neuro.cluster.lifecycle.membership_record import MembershipRecord
from neuro.cluster.lifecycle.raft_control_plane import DIRECTORY_NAME as RAFT_DIRECTORY_NAME
from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import KeyList, describe_certificate, get_key_list_path
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.config.data_files import IMPORT_RECORD
from neuro.config.file_import import ImportRecord, OwnText
from neuro.config.revision import (
    Revision,
    SharedText,
    find_referenced_files,
    gather_files,
    hash_bytes,
    is_shared,
)
from neuro.config.shared_sections import digest_settings
from neuro.errors import StartError
from neuro.features.purge.log import PURGE_LOG_NAME, LocalPurgeLog
from neuro.features.rollout.revision_store import read_stable_revision, write_files
from neuro.kvstore.log import offline_recovery
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.replica.interfaces import format_member_address
from neuro.kvstore.state_machine import make_recovery_payload
from neuro.util import file_status
from neuro.util.units import format_address

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.config.load import LoadedConfig

_RESTORED_FILE_NAME: Final = "restored-from"
"""File in the data directory with the hash of the restored backup."""


def render_initial(home: Home, sites: str) -> str:
    """Return the initial cluster configuration of a new cluster with these `[[site]]` tables."""
    return homes.render(_choose_shared(home)) + sites


def check(home: Home, host: str, sites: str) -> Config:
    """Return the configuration that `create` would give node 1, or raise `ConfigError`."""
    return homes.check(home.make_settings(host) | _choose_shared(home), sites)


def create(home: Home, host: str, sites: str, backup: Path | None = None) -> None:
    """Set up node 1 for `sites`, with the KV store and certificates of `backup` if given."""
    settings = home.make_settings(host) | _choose_shared(home)
    config = homes.check(settings, sites)
    _prepare_host(home, config, backup)
    if backup is not None:
        _restore_log(home, host, config, backup)
    _finish(home, host, settings, config, sites)


def restore(home: Home, host: str, sites: str, backup: Path) -> None:
    """Set up node 1 from a backup. `sites` are only for a backup without a cluster configuration.

    Raises:
        BackupUnusable: The file is damaged, or the options do not fit it.
    """
    stored = read_backup(backup).metadata.system.items("")
    revision = read_stable_revision({name: value for name, (_, value) in stored.items()})
    if revision is None:
        if not sites:
            raise BackupUnusable(
                f"`{backup}` has no sites: it contains no configuration revision",
                hint="add `--site HOST=ORIGIN`, then push the full configuration",
            )
        create(home, host, sites, backup)
        return
    if given := [*["--site"] * bool(sites), *filter(is_shared, home.given)]:
        raise BackupUnusable(
            f"cannot set `{given[0]}`: the cluster configuration comes from `{backup}`",
            hint="restore it first, then run `neurocache ctl config push FILE`",
        )
    settings = home.make_settings(host)
    if all(map(revision.files_under, find_referenced_files(revision.text))):
        text, config = "", _check_revision(settings, revision)
    else:  # A single node does not copy its secrets, and only the file can permit reading them.
        local = gather_files(revision.text, home.file.parent)
        for name in find_referenced_files(revision.text):
            if not (revision.files_under(name) or local.files_under(name)):
                raise BackupUnusable(
                    f"`{backup}` lacks the file `{name}`, which its configuration refers to",
                    hint=f"first restore that file as `{home.file.parent / name}`",
                )
        for name, data in revision.files.items():
            if local.files.get(name) != data:  # A revision's file must not expose one of this host.
                raise BackupUnusable(
                    f"`{name}` is missing on this host, or differs from its copy in `{backup}`",
                    hint="first restore the files that the configuration refers to",
                )
        text, config = revision.text, _check_text(home, settings, revision.text)
    _prepare_host(home, config, backup)
    _restore_log(home, host, config, backup)
    _finish(home, host, settings, config, text, mode=0o600 if text else 0o644)


def was_restored_from(data_dir: Path, backup: Path) -> bool:
    """Whether the node in `data_dir` was set up from this backup file."""
    marker = data_dir / _RESTORED_FILE_NAME
    if not file_status.exists(marker):
        return False
    return marker.read_text("ascii") == hash_bytes(backup.read_bytes())


def adopt(home: Home, host: str, loaded: LoadedConfig, sites: str) -> None:
    """Make the stopped single node with the configuration `loaded` the first member.

    Its flags move to its file, and so reach the next revision. It keeps its ID, its listen
    addresses for clients, and its data directory. `sites` holds the tables of its `--site` flags.

    Raises:
        StartError: The node is running, or is not a single node.
    """
    config, cluster = loaded.config, loaded.config.cluster
    _check_adoptable(loaded)
    settings = home.make_settings(host) | {"node.id": str(config.node.id)}
    # The file is imported again if flags are added to it, so it must include all other changes.
    has_flags = bool(sites) or any(map(is_shared, home.given))
    newer = None if loaded.file_state.runs_file else loaded.shared
    permitted = loaded.own.find_permitted_files(newer.text) if newer else {}
    if newer and has_flags and find_referenced_files(newer.text).keys() - permitted.keys():
        raise StartError(
            f"cannot add the flags to {newer.name}, because it has attached files",
            hint="push their settings with `neurocache ctl config push FILE`, and omit the flags",
        )
    text = (newer.text if newer and has_flags else loaded.own.text) + sites
    # A log whose membership is rewritten needs a new name, like any other `force-new`.
    name = settings["cluster.name"] = f"{cluster.name[:50]}-{secrets.token_hex(4)}"
    if newer and not has_flags:
        checked = homes.check(settings, shared=loaded.own.attach_files(newer))
    else:
        checked = _check_text(home, settings, text)
    stop_unit(home.file)
    with closing(_lock_log(home)) as disk:
        homes.probe(checked)
        members = offline_recovery.list_members(disk)
        if members not in ((), (config.node.id,)):
            raise _make_not_single_error()
        if members:
            offline_recovery.force_new(disk, name, _format_own_address(home, host))
    # The log has a new identity, but a single node cannot have missed any of its purges.
    if file_status.exists(path := config.node.data_dir / PURGE_LOG_NAME):
        with closing(LocalPurgeLog(path)) as purges:
            purges.forget_shared_log()
    mode = stat.S_IMODE(loaded.file.stat().st_mode) if loaded.file else 0o644
    if newer and has_flags:
        mode &= ~stat.S_IROTH  # The revision may have secrets.
        record = json.dumps(ImportRecord(digest_settings(newer.text), newer.number))
        homes.write_file(IMPORT_RECORD.locate(home.data_dir), record.encode(), 0o644)
    _finish(home, host, settings, checked, text, mode=mode)


def _check_adoptable(loaded: LoadedConfig) -> None:
    config, cluster = loaded.config, loaded.config.cluster
    if cluster.join or cluster.control_plane or len(cluster.peers or ()) > 1:
        raise _make_not_single_error()
    if cluster.tls_ca_file is not None:
        raise StartError(
            "this node has certificates from your own CA, which `--adopt` would replace",
            hint="remove the `cluster.tls_*` settings, or set `cluster.managed_ca` instead",
        )
    if not file_status.is_dir(config.node.data_dir):
        raise StartError(
            f"there is no node to adopt: `{config.node.data_dir}` does not exist",
            hint="pass the same `--config` and `--data` as to `neurocache serve`",
        )
    if not config.sites:
        raise StartError(
            "the node has no site",
            hint="pass the same `--config`, `--site` and `--origin` as to `neurocache serve`",
        )
    if loaded.revision_error is not None:
        raise loaded.revision_error


def _make_not_single_error() -> StartError:
    return StartError(
        "this node belongs to a cluster, and only a single node can be adopted",
        hint="set `cluster.managed_ca` on all members to use join tokens",
    )


def _check_text(home: Home, settings: Settings, text: str) -> Config:
    """Validate settings together with shared sections that refer to files of this host."""
    text = homes.render_file({key: settings[key] for key in filter(is_shared, settings)}, text)
    paths = OwnText(text, directory=home.file.parent).find_permitted_files(text)
    own = {path: value for path, value in settings.items() if not is_shared(path)}
    return homes.check(own, shared=SharedText("the sites", text, home.data_dir, paths))


def _choose_shared(home: Home) -> Settings:
    shared = {path: text for path, text in home.given.items() if is_shared(path)}
    return {"https.certificates": "acme"} | shared


def _check_revision(settings: Settings, revision: Revision) -> Config:
    """Validate a restored revision together with this host's settings."""
    with tempfile.TemporaryDirectory() as directory:
        shared = write_files(revision, Path(directory), "the backup's configuration")
        # A number marks it as a revision that a release has already accepted.
        return homes.check(settings, shared=replace(shared, number=1))


def _prepare_host(home: Home, config: Config, backup: Path | None) -> None:
    # An old cache may hold objects that were purged later, and a backup has no purges.
    if backup and {each.name for each in home.data_dir.glob("*")} - {"tls", "lost+found"}:
        raise StartError(
            f"cannot restore into `{home.data_dir}`: the directory is not empty",
            hint="move it, or choose another directory with `--data DIR`",
        )
    stop_unit(home.file)
    homes.probe(config)
    home.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)


def _lock_log(home: Home) -> RealDisk:
    try:
        return RealDisk(home.data_dir / RAFT_DIRECTORY_NAME)
    except StartError as error:
        if not isinstance(error.__cause__, BlockingIOError):
            raise
        raise StartError(
            f"a node is running in `{home.data_dir}`", hint="stop it, then run this command again"
        ) from error


def _restore_log(home: Home, host: str, config: Config, backup: Path) -> None:
    with closing(_lock_log(home)) as disk:
        address = _format_own_address(home, host)
        command = make_recovery_payload(time.time())
        offline_recovery.restore(
            disk, backup, config.cluster.name, 1, address, first_command=command
        )
    digest = hash_bytes(backup.read_bytes())
    homes.write_file(home.data_dir / _RESTORED_FILE_NAME, digest.encode(), 0o644)
    print(f"restored {backup} as node 1 of a new cluster")


def _format_own_address(home: Home, host: str) -> str:
    return format_member_address(*(format_address(host, home.port + at) for at in (0, 1)))


def _finish(
    home: Home, host: str, settings: Settings, config: Config, shared: str, *, mode: int = 0o644
) -> None:
    """Write a new CA, the node's certificate, a key list with only that key, and the settings."""
    tls, node = home.tls, config.node.id
    shutil.rmtree(tls.ca.parent, ignore_errors=True)  # Left over from a failed attempt.
    ca.init_ca(tls.ca.parent)
    files = ca.issue_node(tls.ca.parent, node, hosts=(host,), days=MEMBER_DAYS)
    files.certificate.replace(tls.certificate)
    files.key.replace(tls.key)
    certificate, key = ca.read_ca(tls.ca.parent)
    own = describe_certificate(read_certificate(tls.certificate).public_bytes(Encoding.DER))
    key_list = replace(KeyList.start(certificate), keys=dict([own]), is_enforced=True)
    homes.write_file(get_key_list_path(tls), key_list.sign(key).encoded, 0o644)
    # A record without peers permits the first start to bootstrap the cluster.
    MembershipRecord(config.cluster.name, node).save(home.data_dir)
    peers = f"{node}={format_address(host, home.port)}/{home.port + 1}"
    home.write("up", settings, node, peers, shared, mode)

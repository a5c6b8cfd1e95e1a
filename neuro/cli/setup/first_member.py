"""The three ways in which `neurocache up` writes the files of a cluster's first member.

It starts from the sites on the command line, from a backup, or from a node that ran with `serve`.
Each way creates a new CA and writes the node's configuration file last.
"""

from __future__ import annotations

import re
import secrets
import shutil
import tempfile
import tomllib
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
from neuro.config.revision import Revision, SharedText, hash_bytes, is_shared, read_text
from neuro.errors import StartError
from neuro.kvstore.log import offline_recovery
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.replica.interfaces import format_member_address
from neuro.purge.log import PURGE_LOG_NAME, LocalPurgeLog
from neuro.rollout.revision_store import read_stable_revision, write_files
from neuro.util.units import format_address

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.config.load import LoadedConfig

_INITIAL_FILE_NAME: Final = "initial.toml"
_INITIAL_HEADER: Final = """\
# Cluster configuration. To apply a change, run `neurocache ctl config push FILE`.
"""
_RESTORED_FILE_NAME: Final = "restored-from"
"""File in the data directory with the hash of the restored backup."""
_TABLE_HEADER: Final = re.compile(r"""\s*\[{1,2}\s*["']?([\w-]+)[^=]*\]\s*(#.*)?\s*""")


def render_initial(home: Home, sites: str) -> str:
    """Return the initial cluster configuration of a new cluster with these `[[site]]` tables."""
    return _INITIAL_HEADER + homes.render(_choose_shared(home)) + sites


def create(home: Home, host: str, sites: str, backup: Path | None = None) -> None:
    """Set up node 1 for `sites`, with the KV store and certificates of `backup` if given."""
    shared = _choose_shared(home)
    settings = {path: text for path, text in home.make_settings(host).items() if path not in shared}
    config = homes.check(settings | shared, sites)
    _prepare_host(home, config, backup)
    if backup is not None:
        _restore_log(home, host, config, backup)
    settings["cluster.initial_config"] = _write_initial(home, render_initial(home, sites))
    _finish(home, host, settings, config.cluster.name, 1)


def restore(home: Home, host: str, sites: str, backup: Path) -> None:
    """Set up node 1 from a backup. `sites` are only for a backup without a cluster configuration.

    Raises:
        BackupUnusable: The file is damaged, or the options do not fit it.
    """
    stored = read_backup(backup).metadata.secrets.items("")
    revision = read_stable_revision({name: value for name, (_, value) in stored.items()})
    if revision is None:
        if not sites:
            raise BackupUnusable(
                f"`{backup}` has no sites: its node did not use a cluster configuration",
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
    config = _check_revision(settings, revision)
    _prepare_host(home, config, backup)
    _restore_log(home, host, config, backup)
    _finish(home, host, settings, config.cluster.name, 1)


def was_restored_from(data_dir: Path, backup: Path) -> bool:
    """Whether the node in `data_dir` was set up from this backup file."""
    marker = data_dir / _RESTORED_FILE_NAME
    return marker.exists() and marker.read_text("ascii") == hash_bytes(backup.read_bytes())


def adopt(home: Home, host: str, loaded: LoadedConfig, sites: str) -> None:
    """Make the stopped single node with the configuration `loaded` the first member.

    Its sites and shared settings become the cluster configuration. It keeps its ID, its listen
    addresses for clients, and its data directory. `sites` holds the tables of its `--site` flags.

    Raises:
        StartError: The node is running, or is not a single node.
    """
    config, cluster = loaded.config, loaded.config.cluster
    _check_adoptable(loaded)
    settings, first = home.make_settings(host), ""
    if loaded.shared is None:
        shared = {path: settings.pop(path) for path in filter(is_shared, home.given)}
        first = _INITIAL_HEADER + homes.render(shared) + _extract_sites(loaded.file) + sites
    elif cluster.initial_config is not None:
        settings["cluster.initial_config"] = str(cluster.initial_config)
    # A log whose membership is rewritten needs a new name, like any other `force-new`.
    name = settings["cluster.name"] = f"{cluster.name[:50]}-{secrets.token_hex(4)}"
    text = SharedText(_INITIAL_FILE_NAME, first, home.file.parent) if first else loaded.shared
    checked = homes.check(settings | {"cluster.shared_config": "true"}, shared=text)
    stop_unit(home.file)
    with closing(_lock_log(home)) as disk:
        homes.probe(checked)
        members = offline_recovery.list_members(disk)
        if members not in ((), (config.node.id,)):
            raise _make_not_single_error()
        if members:
            offline_recovery.force_new(disk, name, _format_own_address(home, host))
    # The log has a new identity, but a single node cannot have missed any of its purges.
    if (path := config.node.data_dir / PURGE_LOG_NAME).exists():
        with closing(LocalPurgeLog(path)) as purges:
            purges.forget_shared_log()
    if first:
        settings["cluster.initial_config"] = _write_initial(home, first)
    _finish(home, host, settings, name, config.node.id)


def _check_adoptable(loaded: LoadedConfig) -> None:
    config, cluster = loaded.config, loaded.config.cluster
    if cluster.join or cluster.control_plane or len(cluster.peers or ()) > 1:
        raise _make_not_single_error()
    if cluster.tls_ca_file is not None:
        raise StartError(
            "this node has certificates from your own CA, which `--adopt` would replace",
            hint="remove the `cluster.tls_*` settings, or set `cluster.managed_ca` instead "
            "(docs/reference/join-protocol.md)",
        )
    if not config.node.data_dir.is_dir():
        raise StartError(
            f"there is no node to adopt: `{config.node.data_dir}` does not exist",
            hint="pass the same `--config` and `--data` as to `neurocache serve`",
        )
    if not config.sites:
        raise StartError(
            "the node has no site",
            hint="pass the same `--config`, `--site` and `--origin` as to `neurocache serve`",
        )
    if loaded.shared is not None and loaded.local.sites:
        raise StartError(
            f"`{loaded.file}` has sites that are not in the cluster configuration",
            hint="move them there with `neurocache ctl config push FILE`",
        )


def _make_not_single_error() -> StartError:
    return StartError(
        "this node belongs to a cluster, and only a single node can be adopted",
        hint="set `cluster.managed_ca` on all members to use join tokens "
        "(docs/reference/join-protocol.md)",
    )


def _extract_sites(file: Path | None) -> str:
    """Return the text of the `[[site]]` tables in a configuration file, with their comments."""
    text, lines, is_site = "" if file is None else read_text(file), ["\n"], False
    for line in text.splitlines(keepends=True):
        if header := _TABLE_HEADER.fullmatch(line):
            is_site = header[1] == "site"
        if is_site:
            lines.append(line)
    sites, wanted = "".join(lines), tomllib.loads(text).get("site")
    try:
        is_complete = tomllib.loads(sites) == ({"site": wanted} if wanted else {})
    except tomllib.TOMLDecodeError:
        is_complete = False
    if not is_complete:
        raise StartError(
            f"cannot separate the sites in `{file}` from the other settings",
            hint="write each site as a `[[site]]` table",
        )
    return sites


def _choose_shared(home: Home) -> Settings:
    shared = {path: text for path, text in home.given.items() if is_shared(path)}
    return {"https.certificates": "acme"} | shared


def _check_revision(settings: Settings, revision: Revision) -> Config:
    """Validate a restored revision together with this host's settings."""
    with tempfile.TemporaryDirectory() as directory:
        shared = write_files(revision, Path(directory), "the backup's configuration")
        return homes.check(settings | {"cluster.shared_config": "true"}, shared=shared)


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
        offline_recovery.restore(disk, backup, config.cluster.name, 1, address)
    digest = hash_bytes(backup.read_bytes())
    homes.write_file(home.data_dir / _RESTORED_FILE_NAME, digest.encode(), 0o644)
    print(f"restored {backup} as node 1 of a new cluster")


def _format_own_address(home: Home, host: str) -> str:
    return format_member_address(*(format_address(host, home.port + at) for at in (0, 1)))


def _write_initial(home: Home, text: str) -> str:
    file = home.file.with_name(_INITIAL_FILE_NAME)
    homes.write_file(file, text.encode(), 0o600)  # It may contain secrets.
    return str(file)


def _finish(home: Home, host: str, settings: Settings, cluster_name: str, node: int) -> None:
    """Write a new CA, the node's certificate, a key list with only that key, and the settings."""
    tls = home.tls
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
    MembershipRecord(cluster_name, node).save(home.data_dir)
    peers = f"{node}={format_address(host, home.port)}/{home.port + 1}"
    home.write("up", settings | {"cluster.shared_config": "true"}, node, peers)

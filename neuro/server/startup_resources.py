"""Host resources that a node acquires at startup: data directory, file limit and ports.

Also logs the progress of restoring the cache from the previous run.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import json
import logging
import os
import re
import resource
import secrets
import shutil
import socket
import threading
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from neuro import native
from neuro.config import data_files
from neuro.config.cache_sizing import (
    ARENA_FILE_NAME,
    FREE_BYTES_MIN,
    SIZE_PER_CHECKSUM_BYTE,
    choose_memory_bytes,
    estimate_slab_table_bytes,
    read_memory_limit_bytes,
)
from neuro.config.sections.https import AUTO, OFF, certificate_names
from neuro.engine.storage import ObjectStore
from neuro.engine.storage.data_format import LOCK_FILE_NAME, create_data_format
from neuro.errors import SlabError, SlabFull, StartError
from neuro.server.auth_token_loader import load_tokens
from neuro.server.supervisor.channel import Channel, Kind
from neuro.util import file_status
from neuro.util.atomic_files import check_free_space
from neuro.util.deadlines import scale_deadline
from neuro.util.fd_limits import (
    ORIGIN_DIVISOR,
    PREFERRED_FDS,
    cap_clients,
    cap_connections,
    cap_tunnels,
    count_wanted_fds,
    raise_limit,
)
from neuro.util.linux_process import list_children
from neuro.util.listener import bind_listener, describe_bind_error
from neuro.util.service import Service
from neuro.util.stored_format import set_aside
from neuro.util.tasks import wait_until
from neuro.util.units import Address, format_size_bytes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from neuro.config import Config
    from neuro.server.supervisor.inherited_sockets import InheritedSockets

SCRUB_BYTES_PER_S = 4 << 20
"""Rate of background checksum verification: 256 MiB per minute, for under 0.1% of a CPU."""
RESTORE_POLL_S = 0.05
RESTORE_FIRST_US = 1_000_000
RESTORE_AGAIN_US = 5_000_000
"""Interval of restore progress logs. The first is logged after `RESTORE_FIRST_US`."""
PROGRESS_INTERVAL_S = 5.0
"""How often a worker reports that it is still opening the cache."""
UNLOCK_WAIT_S = scale_deadline(3.0)
"""How long the worker of a killed node may take to exit, and to free its lock and ports."""
_log = logging.getLogger("neuro.server")


class DataDirectory:
    """The node's data directory, created with mode 0700 and locked by one process at a time.

    `is_read_only` is set if a node has used the directory before, and its file system is now
    read-only. The node then runs as a proxy, without a cache or a control plane.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.is_read_only = False
        self._lock_fd = -1

    def record_supervisor(self, pid: int | None) -> None:
        """Write the PID of this node to the lock file. None means that the node is stopping."""
        with contextlib.suppress(OSError):  # It only makes an error message come sooner.
            os.ftruncate(self._lock_fd, 0)
            os.pwrite(self._lock_fd, b"" if pid is None else b"%d\n" % pid, 0)

    def reject_running_node(self, node_id: int) -> None:
        """Raise `StartError` if the lock belongs to a node that is neither stopping nor killed."""
        try:
            pid = int((self.path / LOCK_FILE_NAME).read_bytes())
        except OSError, ValueError:
            return
        if self._is_locked() and list_children(pid):
            raise StartError(
                f"a node is already running in `{self.path}`, with pid {pid}",
                hint=f"inspect it with `neurocache ctl status --node {node_id}`, or stop it with "
                f"`kill {pid}`; another node needs its own ID, such as `--id {node_id + 1}`, and "
                "its own `--data` if you set that",
            )

    async def wait_until_unlocked(self) -> None:
        """Wait up to `UNLOCK_WAIT_S` while another process has the lock."""
        await wait_until(lambda: not self._is_locked(), UNLOCK_WAIT_S)

    def _is_locked(self) -> bool:
        try:
            with (self.path / LOCK_FILE_NAME).open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def open(self) -> None:
        """Create the directory if necessary, and lock it exclusively.

        Raises:
            StartError: It cannot be created or written, or another node holds the lock.
        """
        try:
            self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            create_data_format(self.path)
            self._lock_fd = self._open_lock_file()
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            self.close()
            raise StartError(
                f"data directory `{self.path}` is in use by another node",
                hint="give each node its own `--id`, or its own `--data DIR`",
            ) from error
        except OSError as error:
            self.close()
            raise StartError(
                f"cannot use the data directory `{self.path}`: {error.strerror}",
                hint="choose a directory that this user can write with `--data DIR`",
            ) from error

    def _open_lock_file(self) -> int:
        file = self.path / LOCK_FILE_NAME
        try:
            return os.open(file, os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            if error.errno != errno.EROFS or not file_status.exists(file):
                raise
        self.is_read_only = True
        return os.open(file, os.O_RDONLY)

    def check_usable(self, store: ObjectStore) -> None:
        """Reject a read-only directory if the node cannot run as a proxy.

        Raises:
            StartError: The cache file is on another, writable disk. That cache could not be purged.
        """
        if self.is_read_only and not store.stats()["disk_read_only"]:
            raise StartError(
                f"cannot use the data directory `{self.path}`: {os.strerror(errno.EROFS)}",
                hint="repair the file system, and mount it read-write",
            )

    def read_name(self) -> str:
        """Return the node's persistent random name for `CDN-Loop`, creating it on first use.

        A request that already carries this name is looping. The node ID would not be unique,
        because every installation has a node 1 (RFC 8586 section 2).

        Raises:
            StartError: The name cannot be written.
        """
        file = data_files.NODE_NAME.locate(self.path)
        try:
            if (name := data_files.NODE_NAME.load(file, _decode_name)) is None:
                name = f"neurocache-{secrets.token_hex(8)}"
                data_files.NODE_NAME.write(file, f"{name}\n".encode(), is_durable=False)
        except OSError as error:
            raise StartError(
                f"cannot store the node's name in `{file}`: {error.strerror}",
                hint="choose a directory that this user can write with `--data DIR`",
            ) from error
        return name

    def close(self) -> None:
        """Release the directory lock. Idempotent."""
        if self._lock_fd >= 0:
            os.close(self._lock_fd)
            self._lock_fd = -1


def _decode_name(content: bytes) -> str:
    name = content.decode("ascii").strip()
    if re.fullmatch(r"neurocache-[0-9a-f]{16}", name) is None:
        raise ValueError("expected `neurocache-` and 16 hexadecimal digits")
    return name


def warn_about_limits(config: Config) -> None:
    """Raise the open file limit. Warn if it is too low, or if a public listener is unsafe."""
    edge = config.edge
    wanted = count_wanted_fds(
        clients=edge.connections_max,
        tunnels=edge.tunnels_max,
        origin_connections=config.origin.connections_max,
    )
    limit = raise_limit(max(wanted, PREFERRED_FDS))
    if limit < wanted:
        _log.warning(
            "open file limit too low, connection limits reduced",
            extra={
                "open_files": limit,
                "connections_max": cap_clients(edge.connections_max, edge.tunnels_max),
                "tunnels_max": cap_tunnels(edge.tunnels_max),
                "origin_connections_max": cap_connections(
                    config.origin.connections_max, ORIGIN_DIVISOR
                ),
                "fix": f"set LimitNOFILE={wanted} in the systemd unit, or --ulimit "
                f"nofile={wanted} for a container",
            },
        )
    binds = (edge.bind, *edge.extra_binds, config.admin.bind)
    if os.geteuid() == 0 and not all(address.is_loopback for address in binds):
        _log.warning(
            "listening on a non-loopback address as root",
            extra={"fix": "set `node.user` to an unprivileged user"},
        )
    has_tls = config.https.certificates not in (AUTO, OFF)
    has_tls |= config.cluster.managed_ca and not config.sites  # TLS arrives with the sites.
    for path, address in (("edge.bind", edge.bind), ("admin.bind", config.admin.bind)):
        if not address.is_loopback and not (has_tls and path == "edge.bind"):
            _log.warning(
                "listening on a non-loopback address without TLS",
                extra={"option": path, "address": str(address)},
            )


def probe_addresses(config: Config, inherited: InheritedSockets) -> None:
    """Fail early if a configured port is in use, unless this process has inherited its socket."""
    extra = dict.fromkeys(config.edge.extra_binds, "edge.extra_binds")
    for address, option in ({config.edge.bind: "--edge"} | extra).items():
        if address not in inherited.edge:
            probe_address(address, option)
    if inherited.admin is None:
        probe_address(config.admin.bind, "--admin")


def check_takeover(config: Config) -> None:
    """Make the checks of a start that are possible while the old worker is still serving.

    Raises:
        ConfigError: A token file is unusable.
        StartError: The host has too little disk space or memory for the cache.
    """
    _check_cache_size(config)
    load_tokens(config)


def probe_address(address: Address, option: str) -> None:
    """Check that `address` can be bound exclusively. `option` names its flag in the error.

    The engine's listeners use SO_REUSEPORT, so a second node of the same user would bind without an
    error and take half of the connections. A plain socket detects the conflict.

    Raises:
        AddressInUse: Another socket is listening on it.
        StartError: The address is not local, or binding is not permitted.
    """
    if address.port == 0:
        return
    try:
        with bind_listener(*address) as probe:
            probe.listen(1)
    except OSError as error:
        raise describe_bind_error(error, address, option) from error


def _check_cache_size(config: Config) -> int:
    """Return the size of the existing cache file, or 0.

    Raises:
        StartError: The configured size needs more memory or disk space than the host has.
    """
    path, size_bytes = config.node.data_dir / ARENA_FILE_NAME, config.node.cache_size_bytes
    size, table_bytes = format_size_bytes(size_bytes), estimate_slab_table_bytes(size_bytes)
    if 2 * table_bytes > read_memory_limit_bytes():
        raise StartError(
            f"a {size} cache needs a host with at least {format_size_bytes(2 * table_bytes)} of "
            "memory",
            hint="choose a smaller size with `--cache-size SIZE`, or give the node more memory",
        )
    try:
        old_bytes = path.stat().st_size
    except OSError:  # Errors are reported when the cache is opened.
        return 0
    try:
        if 0 < old_bytes <= size_bytes - native.PAGE_BYTES:
            checksum_bytes = (size_bytes - old_bytes) // SIZE_PER_CHECKSUM_BYTE
            check_free_space(path, size_bytes + checksum_bytes + FREE_BYTES_MIN)
    except OSError as error:
        raise StartError(
            f"cannot grow the cache in `{path.parent}` to {size}: {error.strerror}",
            hint=f"free up disk space, so that {format_size_bytes(FREE_BYTES_MIN)} remain after "
            f"the change, or keep `--cache-size {format_size_bytes(old_bytes)}`",
        ) from error
    return old_bytes


@contextlib.contextmanager
def report_disk_progress(supervisor: Channel | None) -> Iterator[None]:
    """Keep extending the time limits of the start, as long as this process uses the disk."""

    def count_blocks() -> int:
        usage = resource.getrusage(resource.RUSAGE_SELF)
        return usage.ru_inblock + usage.ru_oublock

    def report(reported: int) -> None:
        while supervisor is not None and not done.wait(PROGRESS_INTERVAL_S):
            if (count := count_blocks()) != reported:
                supervisor.send(Kind.RESIZING)
                reported = count

    done = threading.Event()
    thread = threading.Thread(target=report, args=(count_blocks(),), name="nc-progress")
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def open_store(config: Config, supervisor: Channel | None = None) -> ObjectStore:
    """Open the cache file in the data directory, or raise `StartError`."""
    node = config.node
    path = node.data_dir / ARENA_FILE_NAME
    memory = choose_memory_bytes(
        node.cache_size_bytes, node.memory_bytes, read_memory_limit_bytes()
    )
    size, old_bytes = format_size_bytes(node.cache_size_bytes), _check_cache_size(config)
    if old_bytes and old_bytes // native.PAGE_BYTES != node.cache_size_bytes // native.PAGE_BYTES:
        sizes = {"old_bytes": old_bytes, "new_bytes": node.cache_size_bytes}
        _log.info("resizing the cache", extra=sizes)
        if supervisor is not None:
            supervisor.send(Kind.RESIZING)
    open_file = partial(
        ObjectStore.open,
        node.cache_size_bytes,
        path=str(path),
        memory_bytes=memory,
        object_bytes_max=config.cache.object_bytes_max,
        scrub_bytes_per_s=SCRUB_BYTES_PER_S,
    )
    try:
        _discard_responses_of_other_origin(config)
        with report_disk_progress(supervisor):
            try:
                return open_file()
            except OSError as error:
                if error.errno != errno.EUCLEAN:
                    raise
            _set_damaged_cache_aside(path, node.cache_size_bytes)
            return open_file()
    except SlabFull as error:
        raise StartError(
            f"cannot shrink the cache in `{node.data_dir}` to {size}: {error}",
            hint=f"keep `--cache-size {format_size_bytes(old_bytes)}` and delete some uploads "
            f"first, or remove `{path}` to discard all of them",
        ) from error
    except (OSError, MemoryError, SlabError) as error:
        if isinstance(error, OSError) and error.errno == errno.EPROTO:
            raise StartError(
                f"`{path}` was written by a version of NeuroCache with another file layout",
                hint="the file was not changed; run the version that wrote it, or move the file "
                "away to start without its uploads and cached responses",
            ) from error
        raise StartError(
            f"cannot open the {size} cache in `{node.data_dir}`: {error}",
            hint="choose a smaller size with `--cache-size SIZE`, or another directory with "
            "`--data DIR`",
        ) from error


def _set_damaged_cache_aside(path: Path, size_bytes: int) -> None:
    """Rename a damaged cache file, which may have uploads.

    Raises:
        StartError: The disk has no space for another one.
    """
    reason = "its superblock is corrupt, it is truncated, or 5 processes exited while scanning it"
    wanted_bytes = size_bytes + size_bytes // SIZE_PER_CHECKSUM_BYTE + FREE_BYTES_MIN
    # With a symbolic link, the operator has put the cache on another disk.
    file = path.resolve()
    if shutil.disk_usage(file.parent).free < wanted_bytes:
        raise StartError(
            f"the cache file `{file}` is damaged, and its disk has no space for a second one",
            hint="the file was not changed; move it to another disk, or delete it, to start "
            "without its uploads and cached responses",
        )
    set_aside(file, reason)


def close_store(store: ObjectStore) -> None:
    """Close the object store. If it is still in use, log that bug without failing the shutdown."""
    try:
        store.close()
    except SlabError:
        _log.exception("closing the cache failed")


def _discard_responses_of_other_origin(config: Config) -> None:
    """Make the cached responses unusable if `origin.url` or `origin.host` has changed.

    All sites get new IDs, which keeps the uploads. The old IDs go first, so that a crash cannot
    leave them with the new origin.
    """
    origin, directory = config.origin, config.node.data_dir
    identity = f"format 1\norigin {origin.url or ''}\nhost {origin.host or ''}\n".encode()
    file = data_files.ARENA_IDENTITY.locate(directory)
    saved = data_files.ARENA_IDENTITY.load(file, _check_identity)
    if saved == identity:
        return
    site_ids = data_files.SITE_IDS.locate(directory)
    data_files.SITE_IDS.load(site_ids, json.loads)  # This sets a damaged file aside.
    try:
        site_ids.unlink(missing_ok=True)
        data_files.ARENA_IDENTITY.write(file, identity)
    except OSError as error:
        if error.errno != errno.EROFS:  # The cache starts empty on a read-only file system.
            raise
    if saved is not None:
        _log.warning("cached responses discarded", extra={"reason": "the origin has changed"})


def _check_identity(content: bytes) -> bytes:
    if re.fullmatch(rb"format 1\norigin .*\nhost .*\n", content) is None:
        raise ValueError("expected the lines `format`, `origin` and `host`")
    return content


# -- Logging of the cache restore. The recovery scan runs in the slab's threads while the node
# serves, and its progress is polled here.


class RestoreLogger(Service):
    """Logger of the progress and result of an object store's recovery scan."""

    def __init__(self, store: ObjectStore, *, is_handover: bool = False) -> None:
        self._store = store
        self._is_handover = is_handover
        self._due_us = RESTORE_FIRST_US
        self._timer: asyncio.TimerHandle | None = None

    async def _lifespan(self) -> AsyncIterator[None]:
        """Log why cached responses are discarded, and start polling the recovery scan."""
        attachment = self._store.restore_status()
        if (reason := attachment.discard_reason) is not None:
            _log.warning("cached responses discarded", extra={"reason": reason})
        if attachment.previous != "none":
            self._poll()
        yield
        if self._timer is not None:
            self._timer.cancel()

    def _poll(self) -> None:
        attachment = self._store.restore_status()
        found = {
            "objects": attachment.objects,
            "bytes": attachment.bytes,
            "duration_ms": round(attachment.duration_us / 1_000, 1),
        }
        if attachment.is_scanning:
            if attachment.duration_us >= self._due_us:
                self._due_us = attachment.duration_us + RESTORE_AGAIN_US
                _log.info("cache restore in progress", extra=found)
            self._timer = asyncio.get_running_loop().call_later(RESTORE_POLL_S, self._poll)
            return
        self._timer = None
        _log.info(
            "cache restored",
            extra={
                **found,
                "previous_shutdown": "restart" if self._is_handover else attachment.previous,
                "torn": attachment.torn,
                "superseded": attachment.superseded,
            },
        )
        self._warn_of_excess_heads()

    def _warn_of_excess_heads(self) -> None:
        stats = self._store.stats()
        wanted_bytes = min(2 * stats["head_bytes"], stats["arena_bytes"])
        budget_bytes = stats["memory_bytes_max"] // 2
        # Each size class may exceed the budget by a page: `Arena.headPagesCeiling`.
        budget_bytes += min(budget_bytes // 2, len(stats["size_classes"]) * native.PAGE_BYTES)
        if wanted_bytes > stats["memory_bytes_max"] and stats["head_bytes"] > budget_bytes:
            _log.warning(
                "cache has outgrown its memory, small objects will be moved to disk or evicted",
                extra={"fix": f"set `--memory` to at least {format_size_bytes(wanted_bytes)}"},
            )


class AdminHosts(NamedTuple):
    """The lowercase host names that the admin port accepts."""

    direct: frozenset[str]
    """The host's own name, its names in the cluster and the certificate, and `admin.names`."""
    through_edge: frozenset[str]
    """The hosts of the sites that serve the dashboard, without the brackets of IPv6 addresses."""


def get_admin_names(config: Config) -> AdminHosts:
    """Return the host names that the admin port accepts."""
    certified = certificate_names(config.https.names, config.sites)
    peers = config.cluster.peers or ()
    own = [peer.raft.host.lower() for peer in peers if peer.node == config.node.id]
    direct = frozenset((socket.gethostname().lower(), *own, *certified, *config.admin.names))
    published = (host for site in config.sites if site.serves_dashboard for host in site.hosts)
    return AdminHosts(direct, frozenset(host.strip("[]") for host in published))

"""Schema of the `[node]` section: identity, data directory, cache size and shutdown."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from neuro.config.cache_sizing import SIZE_BYTES_MAX, SIZE_BYTES_MIN, choose_size_bytes
from neuro.config.option_declaration import option
from neuro.config.value_types import BOOLEAN, DURATION, INTEGER, NAME, PATH, PATH_LIST, SIZE, TEXT
from neuro.util.node_ids import NODE_ID_MAX

_HOUR_MS = 3_600_000


def default_data_home(environ: Mapping[str, str]) -> Path:
    """Return the parent of the default data directories for the current user or systemd service."""
    state = environ.get("STATE_DIRECTORY", "").partition(":")[0]
    if state:
        return Path(state)
    shared = environ.get("XDG_DATA_HOME", "")
    # The XDG Base Directory Specification requires ignoring relative paths.
    if shared.startswith("/"):
        return Path(shared, "neurocache")
    if os.geteuid() == 0:
        return Path("/var/lib/neurocache")
    return Path(environ.get("HOME") or "/var/tmp", ".local", "share", "neurocache")  # noqa: S108


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """Node identity, data directory, cache size and graceful shutdown."""

    id: int = option(
        INTEGER,
        "Node ID, unique within the cluster. It also determines the default ports and data "
        "directory. From ID 256, the default ports repeat those of IDs 1 to 255",
        reason="a single node is a cluster of one",
        default=1,
        flag="--id",
        minimum=1,
        maximum=NODE_ID_MAX,
        is_public=True,
    )
    region: str | None = option(
        NAME,
        "Name of this node's region, for example `eu`. GeoDNS sends the clients that are mapped "
        "to this region here",
        flag="--region",
        is_public=True,
    )
    data_dir: Path = option(
        PATH,
        "Directory for the cache and all other persistent state. It is created with mode 0700",
        reason="independent of the working directory",
        default_text="`node-<id>` in `$STATE_DIRECTORY` (set by systemd), otherwise in "
        "`$XDG_DATA_HOME/neurocache`, otherwise in `/var/lib/neurocache` for root or "
        "`~/.local/share/neurocache` for other users",
        flag="--data",
        derive=lambda values: default_data_home(os.environ) / f"node-{values['node.id']}",
        is_public=True,
    )
    user: str | None = option(
        TEXT,
        "Unprivileged user that handles requests if the node is started as root. The user becomes "
        "the owner of the data directory, and needs read access to the configuration and its files",
        default_text="the user that starts the node",
        is_public=True,
    )
    cache_size_bytes: int = option(
        SIZE,
        "Size of the cache file in the data directory, including object headers. It can be much "
        "larger than memory. A full cache evicts objects and never grows. A larger size keeps the "
        "cached objects if `node.memory` is enough for them, and a smaller one keeps at least the "
        "uploads",
        reason="the default fits in memory and does not fill the disk",
        default_text="`node.memory` if set, otherwise the size of the existing cache, otherwise "
        "1/8 of the host's memory, from `64MiB` to `2GiB`",
        key="cache_size",
        flag="--cache-size",
        derive=lambda values: choose_size_bytes(values["node.data_dir"], values.get("node.memory")),
        minimum=SIZE_BYTES_MIN,
        maximum=SIZE_BYTES_MAX,
        is_public=True,
    )
    memory_bytes: int | None = option(
        SIZE,
        "Amount of the cache that is kept in memory; the rest is read from disk. It is reduced to "
        "what the host or cgroup can provide. If `node.cache_size` is not set, this is also the "
        "cache size",
        reason="the node and the operating system need the rest",
        default_text="the whole cache, up to 75% of the host's memory",
        key="memory",
        flag="--memory",
        minimum=SIZE_BYTES_MIN,
        maximum=SIZE_BYTES_MAX,
        is_public=True,
    )
    geo_file: Path | None = option(
        PATH,
        "GeoIP database in MaxMind DB format, such as `GeoLite2-Country.mmdb`, for GeoDNS and the "
        "`countries` condition of site rules. It is reloaded when it changes",
        is_public=True,
    )
    asn_file: Path | None = option(
        PATH,
        "ASN database in MaxMind DB format, such as `GeoLite2-ASN.mmdb`, for the `asns` condition "
        "of site rules. It is reloaded when it changes",
        is_public=True,
    )
    directories: tuple[Path, ...] = option(
        PATH_LIST,
        "Directories that sites may use as `file://` origins, including their subdirectories, and "
        "the sockets of `unix:` origins or their directories. A path in `--origin` or `--site` is "
        "added to them",
        reason="permission to edit sites must not give access to the host's files and sockets",
        default=(),
        default_text="none",
        is_public=True,
    )
    insecure: bool = option(
        BOOLEAN,
        "Allow listening on non-loopback addresses without TLS",
        reason="exposing a plaintext port must be an explicit decision",
        default=False,
        flag="--insecure",
        is_public=True,
    )
    drain_delay_ms: int = option(
        DURATION,
        "How long a stopping node keeps serving while `/readyz` reports `draining`. Behind a load "
        "balancer, set it to twice the health check interval",
        reason="no delay is needed without a load balancer",
        default=0,
        minimum=0,
        maximum=_HOUR_MS,
        is_public=True,
    )
    shutdown_timeout_ms: int = option(
        DURATION,
        "Graceful shutdown timeout: how long a stopping node waits for in-flight requests before "
        "it aborts them",
        reason="common service managers kill the process after 30 s",
        default=25_000,
        minimum=0,
        maximum=_HOUR_MS,
        is_public=True,
    )

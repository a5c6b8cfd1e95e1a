"""The options of a node as a process: who it is, where its data lies, how it ends.

Owns that part of the schema; `schema` puts it beside the others. Never reads anything.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from neuro.config.kinds import BOOLEAN, DURATION, INTEGER, NAME, PATH, SIZE
from neuro.config.option import option
from neuro.config.sizes import SIZE_BYTES_MAX, SIZE_BYTES_MIN, choose_size_bytes

_HOUR_MS = 3_600_000
NODE_ID_MAX = 255
"""Keeps the port blocks of all nodes on one host apart."""


def find_data_home(environ: Mapping[str, str]) -> Path:
    """Where the nodes of this user or service keep their data."""
    state = environ.get("STATE_DIRECTORY", "").partition(":")[0]
    if state:
        return Path(state)
    shared = environ.get("XDG_DATA_HOME", "")
    # Relative paths there are to be ignored (XDG Base Directory Specification).
    if shared.startswith("/"):
        return Path(shared, "neurocache")
    if os.geteuid() == 0:
        return Path("/var/lib/neurocache")
    return Path(environ.get("HOME") or "/var/tmp", ".local", "share", "neurocache")  # noqa: S108


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The process as a whole."""

    id: int = option(
        INTEGER,
        "Number of this node; chooses the default ports and data directory",
        reason="one node is a cluster of one",
        default=1,
        flag="--id",
        minimum=1,
        maximum=NODE_ID_MAX,
    )
    region: str | None = option(
        NAME,
        "Where this machine stands, in a word of your choice; the zone sends it those who are near",
        flag="--region",
    )
    data_dir: Path = option(
        PATH,
        "Directory for what must survive a restart; created with mode 0700",
        reason="the same wherever one stands when starting it",
        default_text="`node-<id>` in `$STATE_DIRECTORY` (set by systemd), in "
        "`$XDG_DATA_HOME/neurocache`, for root in `/var/lib/neurocache`, else in "
        "`~/.local/share/neurocache`",
        flag="--data",
        derive=lambda values: find_data_home(os.environ) / f"node-{values['node.id']}",
    )
    cache_size_bytes: int = option(
        SIZE,
        "Size of the cache, a file in the data directory: all objects with their heads; full means "
        "eviction, never growth. It may be far larger than memory. Another size empties it",
        reason="by default it fits into memory, and no disk is filled unasked",
        default_text="`--memory`; else the size of the cache that is there; else an eighth of the "
        "machine's memory, `64MiB` to `2GiB`",
        key="cache_size",
        flag="--cache-size",
        derive=lambda values: choose_size_bytes(values["node.data_dir"], values.get("node.memory")),
        minimum=SIZE_BYTES_MIN,
        maximum=SIZE_BYTES_MAX,
    )
    memory_bytes: int | None = option(
        SIZE,
        "How much of the cache is kept in memory; the rest is read from the disk. Never more than "
        "the machine or the node's control group can spare. Alone, it is the cache's size too",
        reason="the node and the system need the rest",
        default_text="all of the cache, up to three quarters of the machine's memory",
        key="memory",
        flag="--memory",
        minimum=SIZE_BYTES_MIN,
        maximum=SIZE_BYTES_MAX,
    )
    insecure: bool = option(
        BOOLEAN,
        "Allow listening beyond loopback without TLS",
        reason="reachable by others is a decision, not a default",
        default=False,
        flag="--insecure",
    )
    drain_delay_ms: int = option(
        DURATION,
        "How long a stopping node still serves everybody while `/readyz` says `draining`",
        reason="nobody need wait for a node without a load balancer; with one, twice the time "
        "between its probes",
        default=0,
        flag="--drain-delay",
        minimum=0,
        maximum=_HOUR_MS,
    )
    shutdown_timeout_ms: int = option(
        DURATION,
        "How long a stopping node waits for requests in flight before it cuts them",
        reason="below the 30 s after which common supervisors kill",
        default=25_000,
        flag="--shutdown-timeout",
        minimum=0,
        maximum=_HOUR_MS,
    )

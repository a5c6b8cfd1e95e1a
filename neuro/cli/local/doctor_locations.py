"""The paths and addresses that a node uses, which `neurocache doctor` lists before its checks."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import neuro
from neuro.cli.local.doctor_checks import CheckResult
from neuro.util.config_paths import default_files
from neuro.util.own_command import program_command

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config import LoadedConfig


def list_locations(loaded: LoadedConfig) -> Iterator[CheckResult]:
    """Yield the program, the data files and the listening addresses, without opening them."""
    config, data = loaded.config, loaded.config.node.data_dir
    yield CheckResult("info", "version", neuro.__version__)
    # In a frozen program, `sys.argv[0]` is only the name that the shell has found in PATH.
    is_frozen = getattr(sys, "frozen", False)
    yield _describe_path("program", program_command()[0] if is_frozen else sys.argv[0])
    if is_frozen:
        yield _describe_path("unpacked", Path(sys.executable).parent)
    if loaded.file is None:
        searched = ", ".join(map(str, default_files(os.environ, Path.cwd())))
        yield CheckResult("info", "config search", searched)
    yield _describe_path("data directory", data)
    yield _describe_path("token file", config.objects.token_file or data / "token")
    if config.log.access_file is not None:
        yield _describe_path("access log", config.log.access_file)
    home = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    if os.path.exists(clusters := Path(home, "neurocache", "clusters")):  # noqa: PTH110
        yield _describe_path("test clusters", clusters)
    yield CheckResult("info", "edge address", str(config.edge.bind))
    yield CheckResult("info", "admin address", f"http://{config.admin.bind}/")
    if config.cluster.enabled:
        yield CheckResult("info", "kv address", str(config.cluster.client_bind))
        yield CheckResult("info", "raft address", str(config.cluster.raft_bind))


def _describe_path(subject: str, path: Path | str) -> CheckResult:
    note = "" if Path(path).exists() else " (not found)"
    return CheckResult("info", subject, f"{path}{note}")

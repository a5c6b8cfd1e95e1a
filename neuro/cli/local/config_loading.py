"""Loading the configuration for `doctor`, `info` and `config`.

These commands accept every option of `serve`, so a node started with `--id 2 --data DIR` can be
inspected with the same arguments.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli.admin_client import fetch
from neuro.cli.serve import read_flags
from neuro.config import OPTIONS, LoadedConfig, load_config
from neuro.errors import AdminError, ConfigError
from neuro.util.local_node_discovery import find_local_node

if TYPE_CHECKING:
    from collections.abc import Sequence


TIMEOUT_MS: Final = 3_000
"""Timeout for requests to a node on this host."""
ACCEPT_SERVE_OPTIONS: Final = {"allow_extra_args": True, "ignore_unknown_options": True}
"""Context settings of a command that passes its remaining arguments to `read_flags`."""
JsonFlag = Annotated[bool, typer.Option("--json", help="Print JSON.")]


def load(args: Sequence[str]) -> LoadedConfig:
    """Load the configuration that `serve` would use with these arguments.

    Raises:
        ConfigError: The configuration is invalid.
    """
    flags, config_file, _ = read_flags(args)
    return load_config(flags, dict(os.environ), config_file=config_file, directory=Path.cwd())


def load_running(args: Sequence[str]) -> tuple[LoadedConfig, str]:
    """Load the configuration and return it with a description of its source.

    Without a configuration file, this takes the settings of the node that is running locally, so
    that the user does not have to repeat the flags of `serve`.

    Raises:
        ConfigError: The configuration is invalid.
    """
    loaded = load(args)
    if loaded.file is not None:
        return loaded, str(loaded.file)
    # A remote server must not choose which local files and addresses are examined.
    if find_local_node(loaded.config.admin.bind) is None:
        return loaded, "no file, all defaults"
    try:
        _, body = fetch(loaded.config.admin.bind, "/api/v1/config", timeout_ms=TIMEOUT_MS)
        running = json.loads(body)
        given, _, _ = read_flags(args)
        found, flags = loaded, dict[str, str]()
        for _ in range(3):  # Defaults depend on other options, up to three levels deep.
            own = found.describe()
            differing = [one for one in OPTIONS if running[one.path] != own[one.path]]
            flags |= {option.flag or option.path: str(running[option.path]) for option in differing}
            found = load_config(flags | given, dict(os.environ), directory=Path.cwd())
    except (AdminError, ConfigError, ValueError, KeyError, TypeError):
        return loaded, "no file, all defaults"
    if running.keys() - found.describe().keys():
        return found, "the running node has other sites; pass its `--config FILE` or `--site`"
    return found, "no file, using the settings of the running node"

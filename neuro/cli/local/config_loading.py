"""Loading the configuration for `doctor` and `config`.

These commands accept every option of `serve`, so a node started with `--id 2 --data DIR` can be
inspected with the same arguments.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import connect_local_node
from neuro.cli.error_output import print_warnings
from neuro.cli.serve import read_flags
from neuro.config import OPTIONS, LoadedConfig, load_config
from neuro.config.file_import import describe_file_error
from neuro.config.option_declaration import HIDDEN
from neuro.config.overrides import SITE_FLAG
from neuro.errors import AdminError, AdminRejected, ConfigError
from neuro.util.deadlines import scale_deadline
from neuro.util.local_node_discovery import find_local_node

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


TIMEOUT_MS: Final = scale_deadline(3_000)
"""Timeout for requests to a node on this host."""
ACCEPT_SERVE_OPTIONS: Final = {"allow_extra_args": True, "ignore_unknown_options": True}
"""Context settings of a command that passes its remaining arguments to `read_flags`."""
_INCOMPLETE: Final = "the running node has other settings or sites; pass its `--config FILE`"
_DENIED: Final = "the running node's settings need its token; run this as the node's user"
JsonFlag = Annotated[bool, typer.Option("--json", help="Print JSON.")]


class RunningConfig(NamedTuple):
    """A configuration, a description of its source, and the flags that produce it."""

    loaded: LoadedConfig
    source: str
    flags: Mapping[str, str]
    is_complete: bool = True
    """False if the running node has settings that flags cannot express."""


def load(args: Sequence[str]) -> LoadedConfig:
    """Load the configuration that `serve` would use with these arguments.

    Print a warning if they conflict with the node's saved revision.

    Raises:
        ConfigError: The configuration is invalid.
    """
    flags, config_file = read_flags(args)
    loaded = load_config(flags, dict(os.environ), config_file=config_file, accepts_site_faults=True)
    print_warnings(list(loaded.misleading))
    if loaded.revision_error is not None:
        faults = "; ".join(loaded.revision_error.faults)
        print_warnings([f"the node's saved revision is unusable with these settings: {faults}"])
    elif loaded.shared and (
        error := describe_file_error(loaded.file_state, loaded.file, loaded.shared.number)
    ):
        print_warnings([error])
    return loaded


def load_running(args: Sequence[str]) -> RunningConfig:
    """Load the configuration and return it with a description of its source.

    Without a configuration file, this takes the settings of the node that is running locally, so
    that the user does not have to repeat the flags of `serve`.

    Raises:
        ConfigError: The configuration is invalid.
    """
    loaded, given = load(args), read_flags(args)[0]
    if loaded.file is not None:
        return RunningConfig(loaded, str(loaded.file), given)
    # A remote server must not choose which local files and addresses are examined.
    if find_local_node(loaded.config.admin.bind) is None:
        return RunningConfig(loaded, "no file, all defaults", given)
    try:
        node = connect_local_node(loaded.config.admin.bind, TIMEOUT_MS)
        running = node.get(admin_endpoints.CONFIG)
        found, flags = loaded, _derive_site_flags(running) if loaded.sites_text is None else {}
        for _ in range(3):  # Defaults depend on other options, up to three levels deep.
            own = found.describe()
            differing = [one for one in OPTIONS if running[one.path] not in (own[one.path], HIDDEN)]
            flags |= {option.flag or option.path: str(running[option.path]) for option in differing}
            found = load_config(flags | given, dict(os.environ), accepts_site_faults=True)
    except AdminRejected:
        return RunningConfig(loaded, _DENIED, given, is_complete=False)
    except ConfigError:
        return RunningConfig(loaded, _INCOMPLETE, given, is_complete=False)
    except AdminError, ValueError, KeyError, TypeError:
        return RunningConfig(loaded, "no file, all defaults", given)
    own = found.describe()
    if any(path not in own or text == HIDDEN != own[path] for path, text in running.items()):
        return RunningConfig(found, _INCOMPLETE, flags | given, is_complete=False)
    return RunningConfig(found, "no file, using the settings of the running node", flags | given)


def _derive_site_flags(running: Mapping[str, str]) -> dict[str, str]:
    """Return the `--site` flag for a node's own sites, if each has only hosts and one origin."""
    paths = [path for path in running if path.startswith("site.")]
    sites = [
        f"{running[path].replace(' ', '')}={origin}"
        for path in paths
        if path.endswith(".hosts")
        and (origin := running.get(path.removesuffix("hosts") + "origins"))
        and "," not in origin
    ]
    if not sites or 2 * len(sites) != len(paths):
        return {}
    return {SITE_FLAG: "\n".join(sites)}

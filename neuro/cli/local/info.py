"""`neurocache info`: list the paths and addresses that a node uses, without opening them."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import typer

import neuro
from neuro.cli import exit_codes
from neuro.cli.error_output import print_detail, print_error
from neuro.cli.local.config_loading import ACCEPT_SERVE_OPTIONS, JsonFlag, load_running
from neuro.cli.typer_extensions import App
from neuro.config.cache_sizing import choose_memory_bytes, describe_sizes, read_memory_limit_bytes
from neuro.errors import ConfigError
from neuro.util.config_paths import default_files

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config import LoadedConfig

app = App()


class Entry(NamedTuple):
    """One row of the output. `exists` is None if the value is not a path."""

    name: str
    value: str
    exists: bool | None


@app.command(
    "info",
    context_settings=ACCEPT_SERVE_OPTIONS,
    examples=["info", "info --config /etc/neurocache/config.toml --json"],
)
def info(ctx: typer.Context, *, as_json: JsonFlag = False) -> None:
    """List the paths and addresses that a node uses.

    Paths that do not exist are marked. Accepts every option of `neurocache serve`, such as
    `--config FILE` or `--id N`.
    """
    try:
        entries = [*list_entries(load_running(ctx.args)[0])]
    except ConfigError as error:
        print_error(error.message, "neurocache doctor")
        for fault in error.faults:
            print_detail(str(fault))
        raise typer.Exit(exit_codes.USAGE) from error
    if as_json:
        print(json.dumps({entry.name: entry.value for entry in entries}, indent=2))
        return
    width = max(len(entry.name) for entry in entries)
    for entry in entries:
        note = "  (missing)" if entry.exists is False else ""
        print(f"{entry.name:<{width}}  {entry.value}{note}")


def list_entries(loaded: LoadedConfig) -> Iterator[Entry]:
    """Yield the binary, the configuration file, the data files and the listening addresses."""
    config, data = loaded.config, loaded.config.node.data_dir

    def path(name: str, value: Path | str) -> Entry:
        return Entry(name, str(value), Path(value).exists())

    yield Entry("version", neuro.__version__, None)
    yield path("program", os.environ.get("NEUROCACHE_PROGRAM") or sys.argv[0])
    if getattr(sys, "frozen", False):
        yield path("unpacked", Path(sys.executable).parent)
    if loaded.file is not None:
        yield path("configuration", loaded.file)
    else:
        searched = ", ".join(map(str, default_files(os.environ, Path.cwd())))
        yield Entry("configuration", f"none; searched {searched}", None)
    yield path("data", data)
    size = config.node.cache_size_bytes
    memory = choose_memory_bytes(size, config.node.memory_bytes, read_memory_limit_bytes())
    yield Entry("cache", describe_sizes(size, memory), None)
    for name, file in (
        ("cached objects", "arena"),
        ("kv store", "raft"),
        ("purges", "purges"),
        ("node name", "name"),
    ):
        yield path(name, data / file)
    yield path("token", config.objects.token_file or data / "token")
    if config.log.access_file is not None:
        yield path("access log", config.log.access_file)
    home = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    yield path("test clusters", Path(home, "neurocache", "clusters"))
    yield Entry("edge address", str(config.edge.bind), None)
    yield Entry("dashboard and metrics", f"http://{config.admin.bind}/", None)
    yield Entry("kv client address", str(config.cluster.client_bind), None)
    yield Entry("raft address", str(config.cluster.raft_bind), None)

"""`neurocache info`: every path and address that a node with this configuration uses.

Owns the list. Never opens what it names.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import neuro
from neuro.cli import exit_codes
from neuro.cli.local.words import JSON, Usage, load_running
from neuro.cli.messages import print_detail, print_error
from neuro.config.sizes import choose_memory_bytes, describe_sizes, find_machine_bytes
from neuro.config_files import default_files
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from neuro.config import LoadedConfig

USAGE: Final = Usage(
    "info",
    "Show every path and address that a node uses, and whether the path is there",
    (JSON,),
    ("neurocache info", "neurocache info --config /etc/neurocache/config.toml --json"),
)


class Place(NamedTuple):
    """One row. `is_there` is None for what is no path."""

    name: str
    value: str
    is_there: bool | None


def main(words: Sequence[str]) -> int:
    """Prints the places; the exit code."""
    given, others = USAGE.take(words)
    try:
        places = [*find_places(load_running(others)[0])]
    except ConfigError as error:
        print_error(error.message, "neurocache doctor")
        for fault in error.faults:
            print_detail(str(fault))
        return exit_codes.USAGE
    if "--json" in given:
        print(json.dumps({place.name: place.value for place in places}, indent=2))
        return exit_codes.OK
    width = max(len(place.name) for place in places)
    for place in places:
        note = "  (not there)" if place.is_there is False else ""
        print(f"{place.name:<{width}}  {place.value}{note}")
    return exit_codes.OK


def find_places(loaded: LoadedConfig) -> Iterator[Place]:
    """The program, its configuration, its data, and where it listens."""
    config, data = loaded.config, loaded.config.node.data_dir

    def path(name: str, value: Path | str) -> Place:
        return Place(name, str(value), Path(value).exists())

    yield Place("version", neuro.__version__, None)
    yield path("program", os.environ.get("NEUROCACHE_PROGRAM") or sys.argv[0])
    if getattr(sys, "frozen", False):
        yield path("unpacked", Path(sys.executable).parent)
    if loaded.file is not None:
        yield path("configuration", loaded.file)
    else:
        looked = ", ".join(map(str, default_files(os.environ, Path.cwd())))
        yield Place("configuration", f"none; looked for {looked}", None)
    yield path("data", data)
    size = config.node.cache_size_bytes
    memory = choose_memory_bytes(size, config.node.memory_bytes, find_machine_bytes())
    yield Place("cache", describe_sizes(size, memory), None)
    for name, file in (
        ("cached objects", "arena"),
        ("store", "raft"),
        ("purges", "purges"),
        ("name of the node", "name"),
    ):
        yield path(name, data / file)
    yield path("token", config.objects.token_file or data / "token")
    if config.log.access_file is not None:
        yield path("access log", config.log.access_file)
    home = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    yield path("clusters of `neurocache test`", Path(home, "neurocache", "clusters"))
    yield Place("clients connect to", str(config.edge.bind), None)
    yield Place("dashboard and metrics", f"http://{config.admin.bind}/", None)
    yield Place("clients of the store", str(config.cluster.client_bind), None)
    yield Place("other members", str(config.cluster.raft_bind), None)

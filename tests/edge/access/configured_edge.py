"""An in-process edge whose settings come from a configuration file."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

from neuro.config.load import load_config
from neuro.engine.storage import ObjectStore
from neuro.native import Slab
from neuro.server.edge_settings import make_edge_settings
from tests.engine.engine_driver import listen_settings
from tests.support.assembled_edge import AssembledEdge
from tests.support.edge import MIB, Edge


def write_config(directory: Path, origin_url: str, rules: str, node: str = "") -> str:
    """Write a file with one site for all hosts and a trusted local proxy, and return its path."""
    file = directory / "neurocache.toml"
    site = f'[[site]]\nhosts = ["*"]\norigins = ["{origin_url}"]\n{rules}'
    file.write_text(f'edge.trusted_proxies = ["127.0.0.1"]\n{node}\n{site}')
    return str(file)


@contextlib.asynccontextmanager
async def open_edge(
    directory: Path, origin_url: str, rules: str, node: str = ""
) -> AsyncIterator[Edge]:
    """Run an edge with the file of `write_config`."""
    write_config(directory, origin_url, rules, node)
    settings = make_edge_settings(load_config({}, {}, directory=directory).config, "node")
    store = ObjectStore(Slab(64 * MIB, object_bytes_max=16 * MIB))
    with contextlib.closing(store):
        async with AssembledEdge(replace(settings, listen=listen_settings()), store) as service:
            yield Edge(service, store.slab)

"""Configurations, certificates and a client for control planes in the same process."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from neuro.cluster.pki import ca
from neuro.config import Config, load_config
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from neuro.util.units import parse_address
from tests.config.flags import make_flags


def make_config(directory: Path, **flags: str) -> Config:
    """Return the configuration of a node, by default of node 1 on ports that the kernel selects."""
    defaults = {"id": "1", "data": str(directory)}
    if "peers" not in flags:
        defaults |= {"raft_bind": "127.0.0.1:0", "client_bind": "127.0.0.1:0"}
    return load_config(make_flags(**(defaults | flags)), {}).config


def issue_files(directory: Path) -> TlsFiles:
    """Create a CA and the certificate of node 1."""
    ca.init_ca(directory)
    return ca.issue_node(directory, 1)


def make_tls_flags(files: TlsFiles, section: str = "cluster") -> dict[str, str]:
    return {
        f"{section}__tls_ca_file": str(files.ca),
        f"{section}__tls_certificate_file": str(files.certificate),
        f"{section}__tls_key_file": str(files.key),
    }


async def is_served(address: str, files: TlsFiles) -> bool:
    """Whether a KV port responds to a client with this certificate."""
    context = make_client_context(files)
    reader, writer = await asyncio.open_connection(*parse_address(address), ssl=context)
    with contextlib.closing(writer), contextlib.suppress(OSError):
        query = b'{"id": 1, "op": "status"}'
        writer.write(len(query).to_bytes(4) + query)
        return bool(await reader.read(1))
    return False

"""Configurations, certificates and a client for control planes in the same process."""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType

import pytest

from neuro.cluster.pki import ca
from neuro.config import Config, load_config
from neuro.kvstore.mtls.certificates import TlsFiles, make_client_context
from neuro.kvstore.transport import MemberTransport, TransportSettings, make_transport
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


@dataclass
class TransportRecord:
    """What a control plane has given to the transport of its cluster port."""

    settings: TransportSettings
    key_lists: list[object] = field(default_factory=list)


def record_transports(monkeypatch: pytest.MonkeyPatch, module: ModuleType) -> list[TransportRecord]:
    """Return a list that gets a record for each transport that `module` creates."""

    def make_recorded(settings: TransportSettings) -> MemberTransport:
        record = TransportRecord(settings)
        records.append(record)
        transport = make_transport(settings)
        monkeypatch.setattr(transport.channel_factory, "accept_keys", record.key_lists.append)
        return transport

    records: list[TransportRecord] = []
    monkeypatch.setattr(module, "make_transport", make_recorded)
    return records

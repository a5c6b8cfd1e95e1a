"""Tests of role-based access control with client certificates."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from neuro.cluster.pki import ca
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.client_protocol.permissions import ClientRole, Forbidden, check_allowed
from neuro.kvstore.mtls.certificates import (
    CertificateError,
    TlsFiles,
    make_client_context,
    make_server_context,
    read_role,
    reload,
)
from neuro.kvstore.server.server import ClientApi
from tests.kvstore.driver.memory_replica import MemoryCluster
from tests.kvstore.server.api_harness import make_client

READS = {"get", "scan", "watch", "cancel", "lease_show", "lease_list", "status", "health"}
READS |= {"members", "alarms"}
ADMINS = {"member_change", "transfer", "snapshot_take", "snapshot_save"}


def allowed(role: ClientRole, op: str) -> bool:
    try:
        check_allowed(role, op)
    except Forbidden:
        return False
    return True


def test_every_operation_there_is_belongs_to_exactly_one_first_role() -> None:
    replica = MemoryCluster().replicas[0]
    api = ClientApi(replica, replica.machine)
    requests, streams = api.requests, api.streams.handlers
    known = {*requests.writes, *requests.reads, *requests.calls, *streams, "cancel"}
    assert {op for op in known if allowed(ClientRole.READER, op)} == READS
    assert {op for op in known if not allowed(ClientRole.WRITER, op)} == ADMINS
    assert all(allowed(ClientRole.ADMIN, op) for op in known)


def test_a_role_is_read_back_and_members_and_old_certificates_may_do_everything(
    tmp_path: Path,
) -> None:
    ca.init_ca(tmp_path)

    def role_of(files: TlsFiles) -> ClientRole:
        return read_role(ssl.PEM_cert_to_DER_cert(files.certificate.read_text()))

    for role in ClientRole:
        assert role_of(ca.issue_client(tmp_path, str(role), role=role)) is role
    assert role_of(ca.issue_node(tmp_path, 1)) is ClientRole.ADMIN


async def test_a_reader_reads_and_is_rejected_the_rest(tmp_path: Path) -> None:
    ca.init_ca(tmp_path)
    replica = MemoryCluster().replicas[0]
    server = make_server_context(ca.issue_node(tmp_path, 1))
    api = ClientApi(replica, replica.machine, tls=server)

    def connect(role: ClientRole) -> Client:
        files = ca.issue_client(tmp_path, str(role), role=role)
        return make_client([f"127.0.0.1:{api.address[1]}"], tls=make_client_context(files))

    async with api, connect(ClientRole.WRITER) as writer, connect(ClientRole.READER) as reader:
        await writer.put("k", b"v")
        assert (await reader.get("k"))["value"] == b"v"
        for client, op, fields in (
            (reader, "put", {"key": "k", "value": b"w"}),
            (reader, "delete", {"key": "k"}),
            (writer, "transfer", {"target": 1}),
            (writer, "snapshot_take", {}),
        ):
            with pytest.raises(ClientError) as caught:
                await client.call(op, **fields)
            assert caught.value.remote_code == "forbidden"
            assert caught.value.is_certain
        assert (await reader.get("k"))["value"] == b"v"
    # A renewed certificate is used by new connections of the same context.
    renewed = ca.issue_node(tmp_path, 2)
    reload(server, renewed)
    with pytest.raises(CertificateError):
        reload(server, TlsFiles(renewed.ca, renewed.certificate, tmp_path / "ca.key"))

"""Tests of which certificates a node trusts after CA rotation or revocation."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import pytest

from neuro.cluster.pki import ca
from neuro.cluster.pki.revocation_list import revoke, revoke_file
from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.mtls import trust_store as trust
from neuro.kvstore.mtls.certificates import (
    CertificateError,
    Identity,
    IdentityKind,
    TlsFiles,
    make_client_context,
    make_server_context,
)
from neuro.kvstore.server.server import ClientApi
from tests.kvstore.driver.memory_replica import MemoryCluster


def der_of(files: TlsFiles) -> bytes:
    return ssl.PEM_cert_to_DER_cert(files.certificate.read_text())


def test_every_certificate_of_a_node_is_revoked_and_a_new_one_counts(tmp_path: Path) -> None:
    ca.init_ca(tmp_path)
    first, second = (ca.issue_node(tmp_path, 3, out=tmp_path / name) for name in ("a", "b"))
    other = ca.issue_node(tmp_path, 4)
    check = trust.TrustStore(first)
    assert len(revoke(tmp_path, Identity(IdentityKind.NODE, "3"))) == 2
    check.check(der_of(first))
    check.reload()
    for files in (first, second):
        with pytest.raises(CertificateError, match=r"`CN=node-3` is revoked"):
            check.check(der_of(files))
    check.check(der_of(other))
    check.check(der_of(ca.issue_node(tmp_path, 3)))


def test_one_certificate_is_revoked_by_its_file_once(tmp_path: Path) -> None:
    ca.init_ca(tmp_path / "one")
    ca.init_ca(tmp_path / "two")
    kept, lost = (ca.issue_client(tmp_path / "one", "bob", out=tmp_path / name) for name in "ab")
    for _ in range(2):
        assert len(revoke_file(tmp_path / "one", lost.certificate)) == 1
    assert len((tmp_path / "one" / "revoked").read_text().splitlines()) == 1
    check = trust.TrustStore(kept)
    check.check(der_of(kept))
    with pytest.raises(CertificateError, match="revoked"):
        check.check(der_of(lost))
    with pytest.raises(CertificateError, match="not issued by this CA"):
        revoke_file(tmp_path / "two", lost.certificate)


def test_a_certificate_that_is_missing_from_the_record_is_found_next_to_the_ca(
    tmp_path: Path,
) -> None:
    ca.init_ca(tmp_path)
    ca.issue_node(tmp_path, 3)
    (tmp_path / "issued").unlink()
    assert len(revoke(tmp_path, Identity(IdentityKind.NODE, "3"))) == 1
    with pytest.raises(CertificateError, match="pass the certificate file"):
        revoke(tmp_path, Identity(IdentityKind.NODE, "5"))


def test_a_replaced_ca_is_trusted_as_long_as_its_certificate_is_there(
    tmp_path: Path,
) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    for directory in (old, new):
        ca.init_ca(directory)
    before, after = ca.issue_node(old, 1), ca.issue_node(new, 1)
    check = trust.TrustStore(before)
    with pytest.raises(CertificateError, match="no longer trusted"):
        check.check(der_of(after))
    both = before.ca.read_text() + after.ca.read_text()
    before.ca.write_text(both)
    check.reload()
    check.check(der_of(before))
    check.check(der_of(after))
    before.ca.write_text(after.ca.read_text())
    check.reload()
    check.check(der_of(after))
    with pytest.raises(CertificateError, match="no longer trusted"):
        check.check(der_of(before))


def test_files_that_cannot_be_read_leave_things_as_they_are(tmp_path: Path) -> None:
    ca.init_ca(tmp_path)
    files = ca.issue_node(tmp_path, 1)
    check = trust.TrustStore(files)
    good = files.ca.read_text()
    for name, text in (("revoked", "no number"), ("ca.pem", "no certificate")):
        (tmp_path / name).write_text(text)
        with pytest.raises(CertificateError, match=name):
            check.reload()
        check.check(der_of(files))
        (tmp_path / "revoked").unlink(missing_ok=True)
    files.ca.write_text(good)
    check.reload()
    check.check(der_of(files))


async def test_revoked_client_is_disconnected_and_cannot_reconnect(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    ca.init_ca(tmp_path)
    node = ca.issue_node(tmp_path, 1)
    check = trust.TrustStore(node)
    replica = MemoryCluster().replicas[0]
    api = ClientApi(replica, replica.machine, tls=make_server_context(node), trust=check)

    def connect(name: str) -> Client:
        context = make_client_context(ca.issue_client(tmp_path, name))
        return Client([f"127.0.0.1:{api.address[1]}"], tls=context, timeout_ms=2_000)

    async with api, connect("bob") as bob, connect("eve") as eve:
        await bob.put("k", b"v")
        await eve.put("k", b"w")
        revoke(tmp_path, Identity(IdentityKind.CLIENT, "eve"))
        check.reload()
        async with asyncio.timeout(30):
            while api.connection_count > 1:
                await asyncio.sleep(0.005)
        with pytest.raises(ClientError):
            await eve.get("k")
        assert (await bob.get("k"))["value"] == b"w"
    reasons = [getattr(record, "reason", "") for record in caplog.records]
    assert "the certificate of `OU=neurocache role admin,CN=client-eve` is revoked" in reasons

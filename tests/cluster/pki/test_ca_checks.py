"""Which CAs and keys can issue and renew certificates, and what those certificates permit."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID

from neuro.cluster.pki import ca
from neuro.cluster.pki.cert_renewal import is_expiring_soon, reissue, renew
from neuro.cluster.pki.revocation_list import read_certificate, revoke_file
from neuro.kvstore.mtls.certificates import CertificateError
from tests.support.certificate_files import Issued, issue, write


def write_ca(directory: Path, authority: Issued, *chain: Issued) -> None:
    write(directory / "ca.key", authority.key_pem())
    write(directory / "ca.pem", authority.pem, *(each.pem for each in chain))


def test_only_a_ca_signs_certificates_and_only_a_node_acts_as_a_server(tmp_path: Path) -> None:
    authority = read_certificate(ca.init_ca(tmp_path))
    node = read_certificate(ca.issue_node(tmp_path, 1).certificate)
    client = read_certificate(ca.issue_client(tmp_path, "a").certificate)
    for certificate, is_ca in ((authority, True), (node, False), (client, False)):
        extensions = certificate.extensions
        usage = extensions.get_extension_for_class(x509.KeyUsage).value
        assert (usage.key_cert_sign, usage.digital_signature) == (is_ca, not is_ca)
        assert extensions.get_extension_for_class(x509.BasicConstraints).value.ca is is_ca
    purposes = client.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(purposes) == [ExtendedKeyUsageOID.CLIENT_AUTH]


def test_host_is_named_as_an_ip_address_only_if_it_is_one() -> None:
    hosts = ["10.0.0.1", "fe80::a", "node1", "example.com"]
    kinds = [x509.IPAddress, x509.IPAddress, x509.DNSName, x509.DNSName]
    assert [type(ca.make_host(host)) for host in hosts] == kinds


def test_key_of_another_type_is_rejected(tmp_path: Path) -> None:
    key: Any = ed25519.Ed25519PrivateKey.generate()
    name = x509.Name([])
    certificate = ca.start_certificate(name, name, key.public_key(), 1).sign(key, None)
    write_ca(tmp_path, Issued(certificate, key))
    with pytest.raises(CertificateError, match="expected an ECDSA key"):
        ca.read_ca(tmp_path)
    with pytest.raises(CertificateError, match="not an elliptic curve key"):
        ca.read_key(tmp_path / "ca.key")
    with pytest.raises(CertificateError, match="does not have an elliptic curve key"):
        reissue(certificate, *ca.make_ca("test"), 1)


def test_ca_whose_certificates_would_not_verify_issues_none(tmp_path: Path) -> None:
    write_ca(tmp_path, issue("expired", is_authority=True, days=-1))
    with pytest.raises(CertificateError, match="would not verify"):
        ca.issue_node(tmp_path, 1)
    assert {file.name for file in tmp_path.iterdir()} == {"ca.key", "ca.pem"}


def test_intermediate_is_never_reissued_and_renews_nothing_once_expired(tmp_path: Path) -> None:
    root = issue("root", is_authority=True)
    intermediate = issue("intermediate", root, is_authority=True)
    write_ca(tmp_path, intermediate, root)
    files = ca.issue_node(tmp_path, 1)
    assert list(renew(tmp_path)) == [files.certificate]
    expired = issue("intermediate", root, is_authority=True, days=-1, key=intermediate.key)
    write_ca(tmp_path, expired, root)
    with pytest.raises(CertificateError, match="have its issuer renew it"):
        renew(tmp_path)


def test_expired_root_is_renewed_with_its_certificates(tmp_path: Path) -> None:
    root = issue("root", is_authority=True)
    write_ca(tmp_path, root)
    files = ca.issue_node(tmp_path, 1)
    write_ca(tmp_path, issue("root", is_authority=True, days=-1, key=root.key))
    assert list(renew(tmp_path)) == [files.ca, files.certificate]


def test_reissued_certificate_refers_to_the_key_identifier_of_its_new_issuer() -> None:
    old = issue("leaf", issue("old", is_authority=True)).certificate
    issuer, key = ca.make_ca("new")
    extensions = reissue(old, issuer, key, 1).extensions
    named = extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    expected = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    assert named.key_identifier == expected.digest


def test_one_refused_file_prevents_the_renewal_of_all_named_files(tmp_path: Path) -> None:
    ca.init_ca(tmp_path)
    good, bad = (ca.issue_node(tmp_path, node).certificate for node in (1, 2))
    revoke_file(tmp_path, bad)
    before = good.read_bytes()
    with pytest.raises(CertificateError, match="is revoked: issue a new certificate"):
        renew(tmp_path, [good, bad])
    assert good.read_bytes() == before


def test_certificate_of_another_ca_cannot_be_revoked(tmp_path: Path) -> None:
    for name in ("own", "other"):
        ca.init_ca(tmp_path / name)
    with pytest.raises(CertificateError, match="not issued by this CA"):
        revoke_file(tmp_path / "own", ca.issue_node(tmp_path / "other", 1).certificate)


def test_certificate_with_exactly_14_days_left_is_not_yet_expiring() -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    assert not is_expiring_soon(now - timedelta(days=300), now + timedelta(days=14), now)

"""Tests of expiry and reissuing of cluster certificates."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.cluster.pki import ca
from neuro.cluster.pki.cert_renewal import is_expiring_soon, read_validity_periods, renew
from neuro.cluster.pki.revocation_list import revoke
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import (
    CertificateError,
    Identity,
    IdentityKind,
    make_server_context,
)
from tests.support.certificate_files import issue, write

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def read(file: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(file.read_bytes())


def test_reissued_certificate_keeps_identity_and_key_for_another_year(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ca.init_ca(tmp_path)
    files = [
        ca.issue_node(tmp_path, 1, hosts=["db.example"], days=3),
        ca.issue_client(tmp_path, "me", role=ClientRole.READER, days=3),
    ]
    before = [read(each.certificate) for each in files]
    assert main(["ctl", "ca", "renew", str(tmp_path), "-o", "json"]) == exit_codes.OK
    rows = json.loads(capsys.readouterr().out)
    assert [row["certificate"] for row in rows] == [str(each.certificate) for each in files]
    for old, each in zip(before, files, strict=True):
        new = read(each.certificate)
        assert new.not_valid_after_utc - datetime.now(UTC) > timedelta(days=364)
        assert new.subject == old.subject
        assert {item.oid: item.value for item in new.extensions} == {
            item.oid: item.value for item in old.extensions
        }
        make_server_context(each)  # the key fits
    # Both can be revoked by name.
    assert len(revoke(tmp_path, Identity(IdentityKind.NODE, "1"))) == 2


def test_expiring_ca_is_reissued_and_both_are_trusted(tmp_path: Path) -> None:
    ca.init_ca(tmp_path, days=100)
    old = read(tmp_path / "ca.pem")
    files = ca.issue_node(tmp_path, 1)
    foreign = ca.init_ca(tmp_path / "other").read_bytes()
    with files.ca.open("ab") as stream:  # as while authorities change
        stream.write(foreign)
    assert list(renew(tmp_path)) == [files.ca, files.certificate]
    new, other = x509.load_pem_x509_certificates(files.ca.read_bytes())
    assert new.not_valid_after_utc > old.not_valid_after_utc
    assert other == x509.load_pem_x509_certificate(foreign)
    for authority in (old, new):
        read(files.certificate).verify_directly_issued_by(authority)
    assert list(renew(tmp_path)) == [files.certificate]


def test_revoked_or_foreign_certificate_is_not_reissued(tmp_path: Path) -> None:
    ca.init_ca(tmp_path / "ca")
    ca.init_ca(tmp_path / "other")
    with pytest.raises(CertificateError, match="pass the files"):
        renew(tmp_path / "ca")
    good, bad = (ca.issue_node(tmp_path / "ca", node).certificate for node in (1, 2))
    revoke(tmp_path / "ca", Identity(IdentityKind.NODE, "2"))
    assert list(renew(tmp_path / "ca")) == [good]
    with pytest.raises(CertificateError, match="revoked"):
        renew(tmp_path / "ca", [bad])
    foreign = ca.issue_node(tmp_path / "other", 1).certificate
    with pytest.raises(CertificateError, match="not issued by this CA"):
        renew(tmp_path / "ca", [foreign])


@pytest.mark.parametrize(
    ("life_days", "left_days", "is_due"),
    [
        (365, 15, False),
        (365, 13, True),
        (90, 30, False),
        (6, 2, False),
        (6, 0.9, True),
        (1, -1, True),
    ],
)
def test_expiry_warning_starts_two_weeks_ahead_or_later_if_short_lived(
    life_days: float, left_days: float, *, is_due: bool
) -> None:
    end = NOW + timedelta(days=left_days)
    assert is_expiring_soon(end - timedelta(days=life_days), end, NOW) is is_due


def test_a_chain_ends_with_its_first_certificate_and_cas_with_the_last_of_them(
    tmp_path: Path,
) -> None:
    old, new = (issue("root", is_authority=True, days=days) for days in (10, 3_000))
    leaf = issue("node-1", new, days=90)
    chain = write(tmp_path / "tls.crt", leaf.pem, new.pem)
    authorities = write(tmp_path / "ca.pem", old.pem, new.pem)
    ends = {file: end for file, (_, end) in read_validity_periods([chain, authorities]).items()}
    assert ends == {
        chain: leaf.certificate.not_valid_after_utc,
        authorities: new.certificate.not_valid_after_utc,
    }

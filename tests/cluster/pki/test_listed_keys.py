"""Which certificates a key list accepts, and how a node loads its saved list."""

from __future__ import annotations

import base64
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.pki import ca
from neuro.cluster.pki.key_list import (
    CaLink,
    KeyList,
    descends_from,
    describe_certificate,
    encode_public_key,
    get_key_list_path,
    load_key_list,
)
from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import CertificateError, TlsFiles, make_client_identity

AUTHORITY = ca.make_ca("test")
KEY = ec.generate_private_key(ec.SECP256R1())


def sign(name: str, key: ec.EllipticCurvePrivateKey, role: ClientRole) -> bytes:
    certificate = ca.sign_client(*AUTHORITY, make_client_identity(name), key.public_key(), role)
    return certificate.public_bytes(Encoding.DER)


@pytest.mark.parametrize("is_enforced", [False, True])
def test_listed_identity_is_accepted_only_with_its_key_and_role(*, is_enforced: bool) -> None:
    listed = sign("a", KEY, ClientRole.READER)
    keys = dict([describe_certificate(listed)])
    key_list = replace(KeyList.start(AUTHORITY[0]), keys=keys, is_enforced=is_enforced)
    assert key_list.check(listed)
    for other in (sign("a", AUTHORITY[1], ClientRole.READER), sign("a", KEY, ClientRole.ADMIN)):
        with pytest.raises(CertificateError, match="does not list this key"):
            key_list.check(other)


def test_unlisted_identity_is_left_to_the_ca_until_the_list_is_enforced() -> None:
    unlisted = sign("a", KEY, ClientRole.READER)
    key_list = KeyList.start(AUTHORITY[0])
    assert not key_list.check(unlisted)
    with pytest.raises(CertificateError, match="does not list this key"):
        replace(key_list, is_enforced=True).check(unlisted)


def test_ca_with_another_key_type_has_no_successor() -> None:
    encoded = encode_public_key(ed25519.Ed25519PrivateKey.generate().public_key())
    first = CaLink(base64.b64encode(encoded).decode())
    assert not descends_from([first, *KeyList.start(AUTHORITY[0]).ca_chain], first.ca_hash)


def test_damaged_list_is_an_error_and_not_a_missing_list(tmp_path: Path) -> None:
    files = TlsFiles(tmp_path / "ca.pem", tmp_path / "node.pem", tmp_path / "node.key")
    assert load_key_list(files) is None
    get_key_list_path(files).write_text("damaged")
    with pytest.raises(CertificateError, match="copy this file from another member"):
        load_key_list(files)

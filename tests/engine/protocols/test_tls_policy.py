"""Certificate selection, algorithms, ALPN and session tickets are the same over TCP and QUIC."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from aioquic.tls import CipherSuite, Group, SignatureAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from neuro.errors import InvalidArgument
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.tls_client import OWN
from tests.engine.protocols.tls_transports import (
    Rejected,
    Transport,
    exchange_hellos,
    open_connection,
    over_all_transports,
    over_tls13_and_quic,
    visit,
)
from tests.support.certificate_files import Key, issue
from tests.support.certificates import Certificate, make_certificate

OTHER = make_certificate("other.test")
RSA_KEY = rsa.generate_private_key(65_537, 2_048)
X25519_MLKEM768, FFDHE2048, AES_128_CCM = 0x11EC, 0x100, 0x1304
X25519_SHARE = b"\x09" + bytes(31)


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        driver.engine.set_certificates([OWN, OTHER])
        driver.put(key=f"https://{HOST}/a".encode())
        yield driver


@pytest.fixture
def port(driver: EngineDriver) -> int:
    return driver.engine.port


def certify(key: Key) -> Certificate:
    issued = issue(HOST, names=OWN.names, key=key)
    return Certificate(OWN.names, issued.pem, issued.key_pem())


def make_share(curve: ec.EllipticCurve) -> bytes:
    key = ec.generate_private_key(curve).public_key()
    return key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)


@over_all_transports
def test_certificate_follows_the_name_and_defaults_to_the_first(
    driver: EngineDriver, port: int, transport: Transport
) -> None:
    driver.engine.set_certificates([OTHER, OWN])
    for name in (HOST, f"a.{HOST}", HOST.upper()):
        assert visit(transport, port, name=name).certificate == OWN.chain_pem
    for name in ("other.test", "", "unknown.test", f"a.b.{HOST}"):
        assert visit(transport, port, name=name).certificate == OTHER.chain_pem


@pytest.mark.slow
@pytest.mark.parametrize("transport", [Transport.TLS12, Transport.QUIC])
@pytest.mark.parametrize("order", [1, -1])
def test_rsa_is_used_only_for_clients_without_ecdsa(
    driver: EngineDriver, port: int, transport: Transport, order: int
) -> None:
    second = certify(RSA_KEY)
    driver.engine.set_certificates([*[OWN, second][::order], OTHER])
    for name in (HOST, f"www.{HOST}", "unknown.example"):
        assert visit(transport, port, name=name).certificate == OWN.chain_pem
        assert visit(transport, port, name=name, only_rsa=True).certificate == second.chain_pem
    with pytest.raises(Rejected, match="handshake_failure"):
        visit(transport, port, name="other.test", only_rsa=True)


@over_all_transports
def test_renewal_keeps_connections_and_tickets(
    driver: EngineDriver, port: int, transport: Transport
) -> None:
    newer = certify(ec.generate_private_key(ec.SECP256R1()))
    with open_connection(transport, port) as before:
        assert before.get() == 200
        driver.engine.set_certificates([newer])
        assert visit(transport, port).certificate == newer.chain_pem
        assert visit(transport, port, ticket=before.ticket).is_resumed
        assert before.get() == 200


@over_all_transports
def test_bad_certificates_are_rejected_and_the_old_ones_stay(
    driver: EngineDriver, port: int, transport: Transport
) -> None:
    for bad in (
        Certificate((HOST,), b"", OWN.key_pem),
        Certificate((HOST,), OWN.chain_pem, b""),
        Certificate((HOST,), OWN.chain_pem, b"no PEM"),
    ):
        with pytest.raises(InvalidArgument):
            driver.engine.set_certificates([bad])
    with pytest.raises(InvalidArgument):
        driver.engine.set_ticket_keys([b"short"])
    assert visit(transport, port).certificate == OWN.chain_pem


@over_all_transports
def test_sessions_resume_with_every_key_that_is_known(
    driver: EngineDriver, port: int, transport: Transport
) -> None:
    keys = [os.urandom(48) for _ in range(3)]
    driver.engine.set_ticket_keys(keys[:1])
    first = visit(transport, port)
    assert not first.is_resumed
    assert visit(transport, port, ticket=first.ticket).is_resumed
    driver.engine.set_ticket_keys([keys[1], keys[0]])
    second = visit(transport, port, ticket=first.ticket)
    assert second.is_resumed
    driver.engine.set_ticket_keys([keys[2], keys[1]])
    assert visit(transport, port, ticket=second.ticket).is_resumed
    assert not visit(transport, port, ticket=first.ticket).is_resumed


def test_ticket_is_valid_only_for_its_transport(port: int) -> None:
    ticket = visit(Transport.QUIC, port).ticket
    assert exchange_hellos(Transport.QUIC, port, ticket).pre_shared_key == 0
    assert exchange_hellos(Transport.TLS13, port, ticket).pre_shared_key is None


@over_all_transports
def test_alpn_name_of_maximum_length_is_skipped(port: int, transport: Transport) -> None:
    visit(transport, port, alpn=("a" * 255, "h3", "http/1.1"))


@over_all_transports
def test_alpn_of_another_service_or_transport_is_rejected(port: int, transport: Transport) -> None:
    others = ("h2", "http/1.1", "acme-tls/1") if transport is Transport.QUIC else ("h3",)
    with pytest.raises(Rejected, match="no_application_protocol"):
        visit(transport, port, alpn=("imap", *others))


@over_tls13_and_quic
def test_client_chooses_the_key_exchange(port: int, transport: Transport) -> None:
    shares = [
        (X25519_MLKEM768, bytes(1184) + X25519_SHARE),  # Zeros are a well-formed ML-KEM key.
        (Group.SECP521R1, make_share(ec.SECP521R1())),
        (Group.SECP384R1, make_share(ec.SECP384R1())),
        (Group.SECP256R1, make_share(ec.SECP256R1())),
        (Group.X25519, X25519_SHARE),
    ]
    while shares:
        hello = exchange_hellos(transport, port, key_share=shares, supported_groups=[*dict(shares)])
        assert hello.key_share is not None
        assert hello.key_share[0] == shares.pop(0)[0]


@over_tls13_and_quic
def test_aes_gcm_and_chacha20_are_supported(port: int, transport: Transport) -> None:
    for suite in set(CipherSuite) - {CipherSuite.EMPTY_RENEGOTIATION_INFO_SCSV}:
        assert exchange_hellos(transport, port, cipher_suites=[suite]).cipher_suite == suite


@over_tls13_and_quic
def test_large_curves_are_supported_in_certificates(
    driver: EngineDriver, port: int, transport: Transport
) -> None:
    for curve, algorithm in (
        (ec.SECP384R1(), SignatureAlgorithm.ECDSA_SECP384R1_SHA384),
        (ec.SECP521R1(), SignatureAlgorithm.ECDSA_SECP521R1_SHA512),
    ):
        driver.engine.set_certificates([certify(ec.generate_private_key(curve))])
        exchange_hellos(transport, port, signature_algorithms=[algorithm])


@over_tls13_and_quic
def test_other_algorithms_and_versions_are_rejected(
    driver: EngineDriver, port: int, transport: Transport
) -> None:
    driver.engine.set_certificates([OWN, certify(RSA_KEY)])
    sha1 = [SignatureAlgorithm.ECDSA_SHA1, SignatureAlgorithm.RSA_PKCS1_SHA1]
    for field, values, alert in (
        ("supported_groups", [Group.X448, FFDHE2048], "handshake_failure"),
        ("cipher_suites", [AES_128_CCM], "handshake_failure"),
        ("signature_algorithms", sha1, "handshake_failure"),
        ("supported_versions", [0x0302, 0x0301], "protocol_version"),
    ):
        with pytest.raises(Rejected, match=alert):
            exchange_hellos(transport, port, None, **{field: values})

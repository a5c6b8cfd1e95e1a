"""Client certificate authentication: acceptance, alerts, and no bypass through session tickets."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from neuro.engine.settings import ClientVerification
from neuro.errors import InvalidArgument
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.tls_client import SecureClient
from tests.engine.protocols.tls_transports import (
    Connection,
    Rejected,
    Transport,
    open_connection,
    over_all_transports,
    visit,
)
from tests.support.certificate_files import P256, Issued, issue, make_chain
from tests.support.certificates import make_certificate
from tests.support.node_process import wait_until

OWN = make_certificate(HOST)
ROOT = issue("Clients", is_authority=True)
BELOW = issue("Clients of one team", ROOT, is_authority=True)
OTHER_ROOT = issue("Others", is_authority=True)
GOOD = issue("client", ROOT)
UNTRUSTED = issue("client", OTHER_ROOT)
SERVER = issue("a server", ROOT, purposes=(ExtendedKeyUsageOID.SERVER_AUTH,))
EXPIRED = issue("client", ROOT, days=-1)
WEAK = issue("client", ROOT, key=rsa.generate_private_key(65_537, 1_024))
TLS_VERSIONS = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        require_certificate(driver, ROOT)
        driver.put(key=f"https://{HOST}/a".encode())
        yield driver


def require_certificate(driver: EngineDriver, root: Issued, *, is_required: bool = True) -> None:
    driver.engine.set_certificates([OWN], ClientVerification(root.pem, is_required))


def get(
    driver: EngineDriver, transport: Transport, client: Issued | None, **options: object
) -> Connection:
    identity = client.pem + client.key_pem() if client else b""
    return visit(transport, driver.engine.port, identity=identity, **options)


@over_all_transports
def test_only_certificates_signed_by_the_ca_are_accepted(
    driver: EngineDriver, transport: Transport
) -> None:
    get(driver, transport, GOOD)
    for client, alert in (
        (None, "handshake_failure" if transport is Transport.TLS12 else "certificate_required"),
        (UNTRUSTED, "unknown_ca"),
        (SERVER, "unsupported_certificate"),
        (EXPIRED, "certificate_expired"),
        (WEAK, "handshake_failure"),
    ):
        with pytest.raises(Rejected, match=alert):
            get(driver, transport, client)


@over_all_transports
def test_intermediate_ca_is_sufficient(driver: EngineDriver, transport: Transport) -> None:
    require_certificate(driver, BELOW)
    get(driver, transport, issue("client", BELOW))
    with pytest.raises(Rejected):
        get(driver, transport, GOOD)


@over_all_transports
def test_optional_certificate_must_still_be_valid(
    driver: EngineDriver, transport: Transport
) -> None:
    require_certificate(driver, ROOT, is_required=False)
    get(driver, transport, None)
    get(driver, transport, GOOD)
    with pytest.raises(Rejected, match="unknown_ca"):
        get(driver, transport, UNTRUSTED)


@over_all_transports
def test_ticket_is_valid_only_for_its_original_ca(
    driver: EngineDriver, transport: Transport
) -> None:
    ticket = get(driver, transport, GOOD).ticket
    resumed = get(driver, transport, None, ticket=ticket)
    assert resumed.is_resumed
    assert resumed.has_early_data == (transport is Transport.QUIC)
    require_certificate(driver, OTHER_ROOT)
    with pytest.raises(Rejected):
        get(driver, transport, None, ticket=ticket)
    # The ticket dates from when certificates were not requested, or were optional.
    for policy in (None, ClientVerification(ROOT.pem, False)):
        driver.engine.set_certificates([OWN], policy)
        ticket = get(driver, transport, None).ticket
        assert get(driver, transport, None, ticket=ticket).is_resumed
        require_certificate(driver, ROOT)
        with pytest.raises(Rejected):
            get(driver, transport, None, ticket=ticket)


@over_all_transports
@pytest.mark.parametrize("problem", ["leaf expires", "intermediate expires", "too large"])
def test_chain_that_a_ticket_cannot_cover_needs_a_full_handshake(
    driver: EngineDriver, transport: Transport, problem: str
) -> None:
    days = {problem: 1 / 24}
    names = tuple(f"host-{n}.example.org" for n in range(500 if problem == "too large" else 0))
    issuer = issue("Team", ROOT, is_authority=True, days=days.get("intermediate expires", 90))
    leaf = issue("client", issuer, names=names, days=days.get("leaf expires", 90))
    identity, port = leaf.pem + issuer.pem + leaf.key_pem(), driver.engine.port
    ticket = visit(transport, port, identity=identity).ticket
    assert not visit(transport, port, identity=identity, ticket=ticket).is_resumed


@pytest.mark.parametrize("version", TLS_VERSIONS)
def test_ticket_from_an_acme_challenge_grants_no_access(
    driver: EngineDriver, version: ssl.TLSVersion
) -> None:
    driver.engine.set_challenges({HOST: OWN})
    client = SecureClient(driver.engine.port, OWN, alpn=("acme-tls/1",), version=version)
    driver.clients.append(client)
    # A TLS 1.3 ticket precedes the server's first record, which here is close_notify.
    client.get("/a")
    client.assert_closed()
    session = client.socket.session
    assert session is not None
    assert session.has_ticket
    client.context.set_alpn_protocols(["http/1.1"])
    with pytest.raises(Rejected):
        get(driver, Transport.TLS13, None, ticket=(client.context, session))


def test_acme_alpn_does_not_skip_authentication_over_quic(driver: EngineDriver) -> None:
    driver.engine.set_challenges({HOST: OWN})
    with pytest.raises(Rejected, match="certificate_required"):
        get(driver, Transport.QUIC, None, alpn=("acme-tls/1", "h3"))


@over_all_transports
def test_invalid_ca_bundle_changes_nothing(driver: EngineDriver, transport: Transport) -> None:
    for text in (b"", b"no PEM", GOOD.key_pem()):
        with pytest.raises(InvalidArgument):
            driver.engine.set_certificates([OWN], ClientVerification(text, False))
    with pytest.raises(Rejected):
        get(driver, transport, None)


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(
    ("options", "is_accepted"),
    [
        ((P256, P256, P256), True),
        ((P256, "rsa:2048"), True),
        ((P256, "ec -pkeyopt ec_paramgen_curve:P-384"), True),
        (("ed25519", "ed25519"), True),
        ((f"{P256} -sha1", P256), True),
        ((P256, f"{P256} -addext keyUsage=digitalSignature"), True),
        ((P256, f"{P256} -addext extendedKeyUsage=clientAuth"), True),
        ((P256, "rsa:1024"), False),
        ((P256, "rsa:1024", P256), False),
        (("rsa:1024", P256), False),
        ((P256, "ec -pkeyopt ec_paramgen_curve:P-224", P256), False),
        ((P256, "ed448"), False),
        ((P256, "ed448", P256), False),
        ((P256, f"{P256} -sha1"), False),
        ((P256, f"{P256} -sha1", P256), False),
        (("rsa:2048", f"{P256} -md5"), False),
        ((P256, f"{P256} -addext keyUsage=keyAgreement"), False),
        ((P256, "rsa:2048 -addext keyUsage=keyEncipherment"), False),
        ((P256, f"{P256} -addext extendedKeyUsage=serverAuth"), False),
        ((P256, f"{P256} -addext extendedKeyUsage=anyExtendedKeyUsage"), False),
        ((P256, f"{P256} -addext extendedKeyUsage=serverAuth", P256), False),
        ((P256, f"{P256} -addext basicConstraints=CA:FALSE", P256), False),
        ((P256, f"{P256} -addext keyUsage=digitalSignature", P256), False),
        ((P256, f"{P256} -addext 1.2.3.4=critical,ASN1:NULL"), False),
    ],
    ids=str,
)
def test_tcp_and_http3_accept_the_same_chains(
    driver: EngineDriver, tmp_path: Path, options: tuple[str, ...], is_accepted: bool
) -> None:
    root, chain, key = make_chain(tmp_path, *options)
    driver.engine.set_certificates([OWN], ClientVerification(root.read_bytes(), True))
    for transport in Transport:
        # In TLS 1.2, BoringSSL closes without an alert if the key usage is wrong.
        with nullcontext() if is_accepted else pytest.raises((Rejected, ssl.SSLEOFError)):
            visit(transport, driver.engine.port, identity=chain.read_bytes() + key.read_bytes())


@pytest.mark.parametrize("transport", [Transport.TLS12, Transport.TLS13])
def test_parsed_chain_counts_toward_the_buffer_budget(
    driver: EngineDriver, transport: Transport
) -> None:
    """Each of these certificates takes about 4 KB of heap, 10 times its encoded size."""
    identity = GOOD.pem + 30 * ROOT.pem + GOOD.key_pem()
    with open_connection(transport, driver.engine.port, identity=identity) as connection:
        assert connection.get() == 200
        wait_until(lambda: driver.engine.stats()["buffer_bytes"] > 200_000, "the chain is charged")


def test_quic_holds_a_parsed_chain_only_during_the_handshake(driver: EngineDriver) -> None:
    identity = GOOD.pem + 30 * ROOT.pem + GOOD.key_pem()
    with open_connection(Transport.QUIC, driver.engine.port, identity=identity) as connection:
        assert connection.get() == 200
        assert driver.stats()["buffer_bytes"] < 200_000

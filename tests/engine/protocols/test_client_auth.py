"""Client certificate authentication: acceptance, alerts, and no bypass through session tickets."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
from aioquic.quic.events import ConnectionTerminated
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from neuro.engine.settings import ClientVerification
from neuro.errors import InvalidArgument
from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.quic_client import QuicClient
from tests.engine.protocols.tls_client import SecureClient
from tests.support.certificate_files import P256, Issued, issue, make_chain, write
from tests.support.certificates import make_certificate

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
CRYPTO_ERROR = 0x100
CERTIFICATE_REQUIRED = 116
UNSUPPORTED, EXPIRED_ALERT, UNKNOWN_AUTHORITY = 43, 45, 48


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as driver:
        require_certificate(driver, ROOT)
        driver.put(key=f"https://{HOST}/a".encode(), body=b"for friends")
        yield driver


def require_certificate(driver: EngineDriver, root: Issued, *, is_required: bool = True) -> None:
    driver.engine.set_certificates([OWN], ClientVerification(root.pem, is_required))


def make_context(
    directory: Path, client: Issued | None, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=OWN.chain_pem.decode())
    context.maximum_version = version
    context.set_ciphers("DEFAULT:@SECLEVEL=0")  # Allows the weak certificate.
    if client is not None:
        context.load_cert_chain(write(directory / "client.pem", client.pem, client.key_pem()))
    return context


def get(
    driver: EngineDriver, context: ssl.SSLContext, session: ssl.SSLSession | None = None
) -> SecureClient:
    """Return a client that got its response. A rejection raises SSLError or ConnectionError."""
    client = SecureClient(driver.engine.port, context=context, session=session)
    driver.clients.append(client)
    client.get("/a")
    assert client.read_response().body == b"for friends"
    return client


@pytest.mark.parametrize("version", TLS_VERSIONS)
def test_only_certificates_signed_by_the_ca_are_accepted(
    driver: EngineDriver, tmp_path: Path, version: ssl.TLSVersion
) -> None:
    get(driver, make_context(tmp_path, GOOD, version))
    is_new = version is ssl.TLSVersion.TLSv1_3
    for client, alert in (
        (None, "certificate required" if is_new else "handshake failure"),
        (UNTRUSTED, "unknown ca"),
        (SERVER, "unsupported certificate|certificate unknown|bad certificate"),
        (EXPIRED, "certificate expired"),
        (WEAK, "handshake failure"),
    ):
        with pytest.raises(ssl.SSLError, match=f"(?i){alert.replace(' ', '[ _]')}"):
            get(driver, make_context(tmp_path, client, version))


def test_intermediate_ca_is_sufficient(driver: EngineDriver, tmp_path: Path) -> None:
    require_certificate(driver, BELOW)
    get(driver, make_context(tmp_path, issue("client", BELOW)))
    with pytest.raises(ssl.SSLError):
        get(driver, make_context(tmp_path, GOOD))


def test_optional_certificate_must_still_be_valid(driver: EngineDriver, tmp_path: Path) -> None:
    require_certificate(driver, ROOT, is_required=False)
    get(driver, make_context(tmp_path, None))
    get(driver, make_context(tmp_path, GOOD))
    with pytest.raises(ssl.SSLError, match=r"(?i)unknown.ca"):
        get(driver, make_context(tmp_path, UNTRUSTED))


@pytest.mark.parametrize("version", TLS_VERSIONS)
def test_ticket_is_valid_only_for_its_original_ca(
    driver: EngineDriver, tmp_path: Path, version: ssl.TLSVersion
) -> None:
    context = make_context(tmp_path, GOOD, version)
    session = get(driver, context).socket.session
    assert get(driver, context, session).socket.session_reused
    require_certificate(driver, OTHER_ROOT)
    with pytest.raises(ssl.SSLError):
        get(driver, context, session)
    # The ticket dates from when certificates were not requested, or were optional.
    for is_requested in (False, True):
        driver.engine.set_certificates(
            [OWN], ClientVerification(ROOT.pem, False) if is_requested else None
        )
        context = make_context(tmp_path, None, version)
        session = get(driver, context).socket.session
        assert get(driver, context, session).socket.session_reused
        require_certificate(driver, ROOT)
        with pytest.raises(ssl.SSLError):
            get(driver, context, session)


@pytest.mark.parametrize("version", TLS_VERSIONS)
def test_ticket_from_an_acme_challenge_grants_no_access(
    driver: EngineDriver, tmp_path: Path, version: ssl.TLSVersion
) -> None:
    driver.engine.set_challenges({HOST: OWN})
    context = make_context(tmp_path, None, version)
    context.set_alpn_protocols(["acme-tls/1"])
    client = SecureClient(driver.engine.port, context=context)
    driver.clients.append(client)
    # A TLS 1.3 ticket precedes the server's first record, which here is close_notify.
    client.get("/a")
    client.assert_closed()
    session = client.socket.session
    assert session is not None
    assert session.has_ticket
    context.set_alpn_protocols(["http/1.1"])
    with pytest.raises(ssl.SSLError):
        get(driver, context, session)


def test_invalid_ca_bundle_changes_nothing(driver: EngineDriver, tmp_path: Path) -> None:
    for text in (b"", b"no PEM", GOOD.key_pem()):
        with pytest.raises(InvalidArgument):
            driver.engine.set_certificates([OWN], ClientVerification(text, False))
    with pytest.raises(ssl.SSLError):
        get(driver, make_context(tmp_path, None))


# ---------------------------------------------------------------- HTTP/3


def connect(driver: EngineDriver, client: Issued | None, **options: object) -> QuicClient:
    shown = {} if client is None else {"certificate": client.certificate, "private_key": client.key}
    made = QuicClient(driver.engine.port, **shown, **options)  # type: ignore[arg-type]
    driver.clients.append(made)  # type: ignore[arg-type]
    return made


def read_rejection(client: QuicClient) -> ConnectionTerminated:
    client.begin("/a")
    client.pump(lambda: client.closed is not None)
    assert client.closed is not None
    assert not any(response.fields for response in client.responses.values())
    return client.closed


def test_http3_requires_client_certificates_too(driver: EngineDriver) -> None:
    assert connect(driver, GOOD).get("/a").body == b"for friends"
    assert read_rejection(connect(driver, None)).error_code == CRYPTO_ERROR + CERTIFICATE_REQUIRED
    for client, alert in (
        (UNTRUSTED, UNKNOWN_AUTHORITY),
        (SERVER, UNSUPPORTED),
        (EXPIRED, EXPIRED_ALERT),
    ):
        assert read_rejection(connect(driver, client)).error_code == CRYPTO_ERROR + alert
    require_certificate(driver, ROOT, is_required=False)
    assert connect(driver, None).get("/a").body == b"for friends"
    assert connect(driver, GOOD).get("/a").body == b"for friends"
    read_rejection(connect(driver, UNTRUSTED))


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
    context = make_context(tmp_path, None)
    context.load_cert_chain(chain, key)
    leaf, *intermediates = x509.load_pem_x509_certificates(chain.read_bytes())
    private_key = load_pem_private_key(key.read_bytes(), None)
    quic = connect(
        driver, None, certificate=leaf, certificate_chain=intermediates, private_key=private_key
    )
    if is_accepted:
        get(driver, context)
        assert quic.get("/a").body == b"for friends"
    else:
        with pytest.raises(ssl.SSLError):
            get(driver, context)
        read_rejection(quic)


def test_early_data_needs_a_ticket_of_the_same_ca(driver: EngineDriver) -> None:
    client = connect(driver, GOOD)
    assert client.get("/a").body == b"for friends"
    client.pump(lambda: bool(client.tickets))
    again = connect(driver, None, session_ticket=client.tickets[0])
    assert again.get("/a").body == b"for friends"
    assert again.quic.tls.early_data_accepted
    require_certificate(driver, OTHER_ROOT)
    read_rejection(connect(driver, None, session_ticket=client.tickets[-1]))
    driver.engine.set_certificates([OWN])
    client = connect(driver, None)
    assert client.get("/a").body == b"for friends"
    client.pump(lambda: bool(client.tickets))
    require_certificate(driver, ROOT)
    read_rejection(connect(driver, None, session_ticket=client.tickets[0]))

"""The cluster's certificate authority (CA): creates it and issues certificates.

The CA consists of `ca.pem` and `ca.key`. A running node needs the key only with a managed CA
(`neuro.cluster.join`).

`neuro.kvstore.mtls.certificates` defines the identity and the role in a certificate. Host names are
included for clients that check them.

Source: RFC 5280 sections 4.2.1.6 (alternative names), 4.2.1.9 (basic constraints), 4.2.1.12
(extended key usage).
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import ssl
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from neuro.kvstore.client_protocol.permissions import ClientRole
from neuro.kvstore.mtls.certificates import (
    NODE_ID_MAX,
    ROLE_PREFIX,
    CertificateError,
    Identity,
    IdentityKind,
    TlsFiles,
    make_client_context,
    make_client_identity,
    make_server_context,
)
from neuro.util.linux_process import memfd_create

CA_DAYS: Final = 3_650
CERTIFICATE_DAYS: Final = 365
BACKDATE: Final = timedelta(days=1)
"""How far certificates are backdated, to tolerate clock skew and wrong time zones."""
ISSUED_NAME: Final = "issued"
"""File next to the CA that lists the serial and identity of each certificate, for revocation."""


def make_ca(name: str, days: int = CA_DAYS) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Generate the self-signed certificate and the private key of a new CA."""
    _check_days(days)
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _name(f"{name} certificate authority")
    certificate = (
        start_certificate(subject, subject, key.public_key(), days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(make_key_usage(is_ca=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    return certificate, key


def init_ca(directory: Path, *, name: str = "neurocache", days: int = CA_DAYS) -> Path:
    """Create a CA as `ca.pem` and `ca.key` in `directory`, and return the certificate's path.

    Raises:
        CertificateError: A CA already exists there, or a file cannot be written.
    """
    certificate, key = make_ca(name, days)
    directory.mkdir(parents=True, exist_ok=True)
    write_new(directory / "ca.key", encode_key(key), 0o600)
    path = directory / "ca.pem"
    write_new(path, certificate.public_bytes(serialization.Encoding.PEM), 0o644)
    return path


def issue_node(
    ca_dir: Path,
    node: int,
    *,
    hosts: Sequence[str] = (),
    out: Path | None = None,
    days: int = CERTIFICATE_DAYS,
) -> TlsFiles:
    """Issue `node-N.pem` and `node-N.key` for a member, in `out` or the CA's directory.

    Args:
        hosts: Names and addresses at which clients reach the member. Loopback is always added.

    Raises:
        CertificateError: The CA cannot be read, or a file already exists.
    """
    if not 1 <= node <= NODE_ID_MAX:
        raise CertificateError(f"invalid node ID {node}: expected 1 to {NODE_ID_MAX}")
    return _issue(ca_dir, Identity(IdentityKind.NODE, str(node)), hosts, out, days)


def sign_node(
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    node: int,
    key: ec.EllipticCurvePublicKey,
    hosts: Sequence[str],
    days: int,
) -> x509.Certificate:
    """Sign and return a node certificate for an existing public key."""
    return _sign(issuer, issuer_key, Identity(IdentityKind.NODE, str(node)), key, hosts, days, None)


def issue_client(
    ca_dir: Path,
    name: str,
    *,
    role: ClientRole = ClientRole.ADMIN,
    out: Path | None = None,
    days: int = CERTIFICATE_DAYS,
) -> TlsFiles:
    """Issue `client-NAME.pem` and `client-NAME.key` for a KV client with the given role.

    Raises:
        CertificateError: The name is invalid, the CA cannot be read, or a file already exists.
    """
    return _issue(ca_dir, make_client_identity(name), (), out, days, role)


def sign_client(
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    identity: Identity,
    key: ec.EllipticCurvePublicKey,
    role: ClientRole,
) -> x509.Certificate:
    """Sign and return a client certificate for an existing public key."""
    return _sign(issuer, issuer_key, identity, key, (), CERTIFICATE_DAYS, role)


def _issue(
    ca_dir: Path,
    identity: Identity,
    hosts: Iterable[str],
    out: Path | None,
    days: int,
    role: ClientRole | None = None,
) -> TlsFiles:
    _check_days(days)
    issuer, issuer_key = read_ca(ca_dir)
    _check_ca(ca_dir, issuer, issuer_key, hosts)
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _sign(issuer, issuer_key, identity, key.public_key(), hosts, days, role)
    stem = f"{identity.kind}-{identity.name}"
    directory = out or ca_dir
    directory.mkdir(parents=True, exist_ok=True)
    files = TlsFiles(ca_dir / "ca.pem", directory / f"{stem}.pem", directory / f"{stem}.key")
    # Record the serial number first, or the certificate could not be revoked by name.
    append_line(ca_dir / ISSUED_NAME, f"{certificate.serial_number:x} {identity.urn}")
    write_new(files.key, encode_key(key), 0o600)
    write_new(files.certificate, certificate.public_bytes(serialization.Encoding.PEM), 0o644)
    return files


def _sign(
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    identity: Identity,
    key: ec.EllipticCurvePublicKey,
    hosts: Iterable[str],
    days: int,
    role: ClientRole | None,
) -> x509.Certificate:
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if identity.kind is IdentityKind.NODE:
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        hosts = dict.fromkeys(("localhost", "127.0.0.1", "::1", *hosts))
    stem = f"{identity.kind}-{identity.name}"
    names = [x509.UniformResourceIdentifier(identity.urn), *(make_host(host) for host in hosts)]
    builder = (
        start_certificate(_name(stem, role), issuer.subject, key, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(make_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
    )
    return add_authority_key_id(builder, issuer).sign(issuer_key, hashes.SHA256())


def add_authority_key_id(
    builder: x509.CertificateBuilder, issuer: x509.Certificate
) -> x509.CertificateBuilder:
    """Copy the issuer's Subject Key Identifier, if it has one, as Authority Key Identifier.

    It cannot be computed from the key: tools derive it in different ways (RFC 5280 section
    4.2.1.2), and verification fails if the two differ.
    """
    try:
        key_id = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return builder
    extension = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)
    return builder.add_extension(extension, critical=False)


def _check_ca(
    directory: Path,
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    hosts: Iterable[str],
) -> None:
    """Check that nodes would accept a certificate from this CA, by a TLS handshake in memory.

    This covers whatever OpenSSL checks in a CA that another tool created: validity period, basic
    constraints, key usage, name constraints, and the path from an intermediate to its root.

    Raises:
        CertificateError: The handshake fails.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    probe = sign_node(issuer, issuer_key, NODE_ID_MAX, key.public_key(), tuple(hosts), 1)
    ca_file = directory / "ca.pem"
    with os.fdopen(memfd_create("probe"), "wb", buffering=0) as stream:
        stream.write(probe.public_bytes(serialization.Encoding.PEM) + encode_key(key))
        probe_file = Path(f"/proc/self/fd/{stream.fileno()}")
        files = TlsFiles(ca_file, probe_file, probe_file)
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = make_client_context(files).wrap_bio(to_client, to_server)
        server = make_server_context(files).wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client, server, client, server):  # The flights of a TLS 1.3 handshake.
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        reason = getattr(error, "verify_message", None) or error.reason
        raise CertificateError(
            f"certificates issued by `{ca_file}` would not verify: {reason}; expected a valid CA "
            "certificate, followed by its chain up to the root if it is an intermediate",
            path=str(ca_file),
        ) from error


def read_ca(directory: Path) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Load the CA certificate and private key from a directory.

    Raises:
        CertificateError: They are unreadable, do not match, or the key is not ECDSA.
    """
    certificate_path, key_path = directory / "ca.pem", directory / "ca.key"
    try:
        certificate = x509.load_pem_x509_certificate(certificate_path.read_bytes())
        key = serialization.load_pem_private_key(key_path.read_bytes(), password=None)
    except (OSError, ValueError, TypeError) as error:
        raise CertificateError(
            f"cannot read the CA in `{directory}`: {error}", path=str(directory)
        ) from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError(
            f"`{key_path}` is not an elliptic curve key: expected an ECDSA key such as P-256; RSA "
            "and Ed25519 CAs are not supported",
            path=str(key_path),
        )
    if key.public_key() != certificate.public_key():
        raise CertificateError(
            f"the key `{key_path}` does not match the certificate `{certificate_path}`",
            path=str(key_path),
        )
    return certificate, key


def read_key(path: Path) -> ec.EllipticCurvePrivateKey:
    """Load an elliptic curve private key from a PEM file.

    Raises:
        CertificateError: The file is unreadable or has another key type.
    """
    try:
        key = serialization.load_pem_private_key(path.read_bytes(), password=None)
    except (OSError, ValueError, TypeError) as error:
        raise CertificateError(f"cannot read `{path}`: {error}", path=str(path)) from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError(f"`{path}` is not an elliptic curve key", path=str(path))
    return key


def start_certificate(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    days: int,
    *,
    has_key_id: bool = True,
) -> x509.CertificateBuilder:
    """Start a certificate that is valid from now; `has_key_id` adds a Subject Key Identifier."""
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATE)
        .not_valid_after(now + timedelta(days=days))
    )
    if not has_key_id:
        return builder
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)


def make_key_usage(*, is_ca: bool) -> x509.KeyUsage:
    """Build the Key Usage extension: certificate signing for a CA, otherwise signatures only."""
    return x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _name(text: str, role: ClientRole | None = None) -> x509.Name:
    try:
        parts = [x509.NameAttribute(NameOID.COMMON_NAME, text)]
        if role is not None:
            unit = f"{ROLE_PREFIX}{role}"
            parts.append(x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit))
        return x509.Name(parts)
    except ValueError as error:
        raise CertificateError(f"invalid certificate name `{text}`: {error}") from error


def make_host(host: str) -> x509.GeneralName:
    """Convert a host name or IP address to a subject alternative name."""
    if ":" in host or host[-1:].isdigit():  # Failed parsing is slow with thousands of names.
        with contextlib.suppress(ValueError):
            return x509.IPAddress(ipaddress.ip_address(host))
    try:
        return x509.DNSName(host)
    except ValueError as error:
        raise CertificateError(f"`{host}` is not a valid host name or IP address") from error


def _check_days(days: int) -> None:
    if not 1 <= days <= CA_DAYS:
        raise CertificateError(
            f"invalid certificate lifetime: expected 1 to {CA_DAYS} days, got {days}"
        )


def encode_key(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Encode a private key as unencrypted PKCS #8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def append_line(path: Path, line: str) -> None:
    """Append a line to a file and sync it.

    Raises:
        CertificateError: The file cannot be written.
    """
    try:
        with path.open("a", encoding="utf-8") as stream:
            stream.write(f"{line}\n")
            stream.flush()
            os.fsync(stream.fileno())
    except OSError as error:
        raise CertificateError(f"cannot write `{path}`: {error}", path=str(path)) from error


def write_new(path: Path, data: bytes, mode: int) -> None:
    """Create a file with `mode` set from the start, and fail if it already exists."""
    try:
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with os.fdopen(file, "wb") as stream:
            stream.write(data)
            stream.flush()
            os.fsync(stream.fileno())
    except FileExistsError as error:
        raise CertificateError(f"`{path}` already exists", path=str(path)) from error
    except OSError as error:
        raise CertificateError(f"cannot write `{path}`: {error}", path=str(path)) from error

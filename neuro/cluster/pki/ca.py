"""The cluster's certificate authority (CA): creates it, issues certificates, reads identities.

The CA consists of `ca.pem` and `ca.key`. A running node needs the key only with a managed CA
(`neuro.cluster.join`).

A certificate's identity is a URI subject alternative name, such as `urn:neurocache:node:3` or
`urn:neurocache:client:backup`. Host names are included for clients that check them. Members do not,
because a node's address may change.

Source: RFC 5280 sections 4.2.1.6 (alternative names), 4.2.1.9 (basic constraints), 4.2.1.12
(extended key usage).
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
import ssl
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from neuro.cluster.protocol.permissions import ClientRole
from neuro.errors import NeuroCacheError

CA_DAYS: Final = 3_650
CERTIFICATE_DAYS: Final = 365
BACKDATE: Final = timedelta(days=1)
"""How far certificates are backdated, to tolerate clock skew and wrong time zones."""
URN_PREFIX: Final = "urn:neurocache:"
ISSUED_NAME: Final = "issued"
"""File next to the CA that lists the serial and identity of each certificate, for revocation."""
NODE_ID_MAX: Final = 2**63 - 1
_ROLE_PREFIX: Final = "neurocache role "
_CLIENT_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
_NODE_NUMBER = re.compile(r"[1-9][0-9]{0,18}", re.ASCII)


class CertificateError(NeuroCacheError):
    """A certificate or key cannot be created, read or trusted. `path` is the file, if any."""

    code = "certificate_error"
    path: str = ""


class IdentityKind(StrEnum):
    """Whether a certificate identifies a cluster node or a client."""

    NODE = "node"
    CLIENT = "client"


@dataclass(frozen=True, slots=True)
class Identity:
    """The node or client that a certificate identifies. A node's `name` is its decimal ID."""

    kind: IdentityKind
    name: str

    @property
    def node(self) -> int:
        """The node ID, or 0 for a client."""
        return int(self.name) if self.kind is IdentityKind.NODE else 0

    @property
    def urn(self) -> str:
        """The identity as a URN for the subject alternative name."""
        return f"{URN_PREFIX}{self.kind}:{self.name}"


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of the CA certificate, own certificate and private key for mutual TLS."""

    ca: Path
    certificate: Path
    key: Path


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
    role: ClientRole | None,
) -> x509.Certificate:
    """Sign and return a node certificate for an existing public key."""
    return _sign(issuer, issuer_key, Identity(IdentityKind.NODE, str(node)), key, hosts, days, role)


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


def make_client_identity(name: str) -> Identity:
    """Return the identity of a KV client, or raise `CertificateError` if the name is invalid."""
    if _CLIENT_NAME.fullmatch(name) is None:
        raise CertificateError(f"invalid client name `{name}`: use a-z, 0-9, `.`, `_` and `-`")
    return Identity(IdentityKind.CLIENT, name)


def sign_client(
    issuer: x509.Certificate,
    issuer_key: ec.EllipticCurvePrivateKey,
    identity: Identity,
    key: ec.EllipticCurvePublicKey,
    role: ClientRole,
) -> x509.Certificate:
    """Sign and return a client certificate for an existing public key."""
    return _sign(issuer, issuer_key, identity, key, (), CERTIFICATE_DAYS, role)


def read_role(der: bytes) -> ClientRole:
    """Return the KV API role in a DER certificate whose chain the caller has verified.

    A certificate without a role, such as that of a data member, is an admin.

    Raises:
        CertificateError: The role is unknown.
    """
    try:
        subject = x509.load_der_x509_certificate(der).subject
        units = subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
        roles = [text for unit in units if (text := str(unit.value)).startswith(_ROLE_PREFIX)]
        return ClientRole(roles[0].removeprefix(_ROLE_PREFIX)) if roles else ClientRole.ADMIN
    except ValueError as error:
        raise CertificateError(f"unknown role in the certificate: {error}") from error


def is_witness(der: bytes) -> bool:
    """Whether a DER node certificate belongs to a witness. Raises like `read_role`."""
    return read_role(der) is not ClientRole.ADMIN


def read_identity(der: bytes) -> Identity:
    """Return the node or client identity in a DER certificate that the caller has verified.

    Raises:
        CertificateError: The certificate does not have exactly one valid identity.
    """
    try:
        certificate = x509.load_der_x509_certificate(der)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        urns = names.get_values_for_type(x509.UniformResourceIdentifier)
    except (ValueError, x509.ExtensionNotFound) as error:
        raise CertificateError("the certificate has no node or client identity") from error
    ours = [urn.removeprefix(URN_PREFIX) for urn in urns if urn.startswith(URN_PREFIX)]
    if len(ours) != 1:
        raise CertificateError(
            f"the certificate must have exactly one node or client identity, found {len(ours)}"
        )
    kind, _, name = ours[0].partition(":")
    if kind == IdentityKind.NODE and _NODE_NUMBER.fullmatch(name) and int(name) <= NODE_ID_MAX:
        return Identity(IdentityKind.NODE, name)
    if kind == IdentityKind.CLIENT and _CLIENT_NAME.fullmatch(name):
        return Identity(IdentityKind.CLIENT, name)
    raise CertificateError(
        f"invalid certificate identity `{URN_PREFIX}{ours[0]}`: expected a node or a client"
    )


def make_server_context(files: TlsFiles) -> ssl.SSLContext:
    """Create a TLS 1.3 server context that requires client certificates from the CA.

    Raises:
        CertificateError: A file cannot be loaded.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # Disable resumption, because some TLS stacks would skip the client certificate.
    context.num_tickets = 0
    return _load(context, files)


def make_client_context(files: TlsFiles) -> ssl.SSLContext:
    """Create a TLS 1.3 client context without host name checks; the caller checks identities.

    Raises:
        CertificateError: A file cannot be loaded.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    return _load(context, files)


def reload(context: ssl.SSLContext, files: TlsFiles) -> None:
    """Reload the certificate files into a TLS context, for new connections.

    CA certificates can only be added to a context. `TrustStore` enforces the current set.

    Raises:
        CertificateError: A file cannot be loaded. The context is unchanged.
    """
    _load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files)
    _load(context, files)


def _load(context: ssl.SSLContext, files: TlsFiles) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        context.load_verify_locations(files.ca)
        # Without a callback, OpenSSL would block on a passphrase prompt.
        context.load_cert_chain(files.certificate, files.key, password=lambda: "")
        if context.protocol == ssl.PROTOCOL_TLS_SERVER:
            for file in (files.ca, files.certificate):
                for certificate in x509.load_pem_x509_certificates(file.read_bytes()):
                    _check_engine_support(certificate)
    except (OSError, ValueError, UnsupportedAlgorithm) as error:
        where = f"`{files.ca}`, `{files.certificate}` or `{files.key}`"
        raise CertificateError(
            f"cannot load {where}: {error}", path=str(files.certificate)
        ) from error
    return context


def _check_engine_support(certificate: x509.Certificate) -> None:
    """Raise ValueError for a feature that OpenSSL supports, but the engine's BoringSSL does not."""
    title = f"`{certificate.subject.rfc4514_string()}`"
    curve = getattr(certificate.public_key(), "curve", None)
    other_types = (x509.PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5, x509.PublicKeyAlgorithmOID.ED25519)
    if (
        not isinstance(curve, ec.SECP256R1 | ec.SECP384R1 | ec.SECP521R1)
        and certificate.public_key_algorithm_oid not in other_types
    ):
        raise ValueError(
            f"{title} has an unsupported key type: expected P-256, P-384, P-521, RSA or Ed25519"
        )
    with contextlib.suppress(x509.ExtensionNotFound):
        constraints = certificate.extensions.get_extension_for_class(x509.NameConstraints).value
        names = (*(constraints.permitted_subtrees or ()), *(constraints.excluded_subtrees or ()))
        if any(isinstance(name, x509.IPAddress) for name in names):
            raise ValueError(f"{title} has unsupported name constraints for IP addresses")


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
    probe = sign_node(issuer, issuer_key, NODE_ID_MAX, key.public_key(), tuple(hosts), 1, None)
    ca_file = directory / "ca.pem"
    with os.fdopen(os.memfd_create("probe"), "wb", buffering=0) as stream:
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
            unit = f"{_ROLE_PREFIX}{role}"
            parts.append(x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit))
        return x509.Name(parts)
    except ValueError as error:
        raise CertificateError(f"invalid certificate name `{text}`: {error}") from error


def make_host(host: str) -> x509.GeneralName:
    """Convert a host name or IP address to a subject alternative name."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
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

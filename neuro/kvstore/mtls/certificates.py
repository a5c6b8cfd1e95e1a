"""Identities and roles in certificates, and the TLS contexts of members and clients.

A certificate's identity is a URI subject alternative name, such as `urn:neurocache:node:3` or
`urn:neurocache:client:backup`. Members do not check host names, because a node's address may
change.

Source: RFC 5280 section 4.2.1.6 (alternative names).
"""

from __future__ import annotations

import contextlib
import os
import re
import ssl
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from neuro.errors import NeuroCacheError
from neuro.kvstore.client_protocol.permissions import ClientRole

URN_PREFIX: Final = "urn:neurocache:"
NODE_ID_MAX: Final = 2**63 - 1
ROLE_PREFIX: Final = "neurocache role "
"""Start of the subject's organizational unit that names a `ClientRole`."""
_CLIENT_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
_NODE_NUMBER = re.compile(r"[1-9][0-9]{0,18}", re.ASCII)


class CertificateError(NeuroCacheError):
    """A certificate or key cannot be created, read or trusted. `path` is the file, if any."""

    code = "certificate_error"
    path: str = ""
    hint: str = ""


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


def make_client_identity(name: str) -> Identity:
    """Return the identity of a KV client, or raise `CertificateError` if the name is invalid."""
    if _CLIENT_NAME.fullmatch(name) is None:
        raise CertificateError(f"invalid client name `{name}`: use a-z, 0-9, `.`, `_` and `-`")
    return Identity(IdentityKind.CLIENT, name)


def read_role(der: bytes) -> ClientRole:
    """Return the KV API role in a DER certificate whose chain the caller has verified.

    A certificate without a role, such as that of a member, is an admin.

    Raises:
        CertificateError: The role is unknown.
    """
    try:
        subject = x509.load_der_x509_certificate(der).subject
        units = subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
        roles = [text for unit in units if (text := str(unit.value)).startswith(ROLE_PREFIX)]
        return ClientRole(roles[0].removeprefix(ROLE_PREFIX)) if roles else ClientRole.ADMIN
    except ValueError as error:
        raise CertificateError(f"unknown role in the certificate: {error}") from error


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


def check_readable(*files: Path) -> None:
    """Raise `CertificateError` for a file that this user may not read. OpenSSL names no file."""
    for file in files:
        try:
            file.open("rb").close()
        except PermissionError as error:
            raise CertificateError(
                f"cannot read `{file}` as the user with ID {os.geteuid()}: {error.strerror}",
                path=str(file),
                hint=f"run `chown {os.geteuid()} {file}`, and let that user enter its directory",
            ) from error


def _load(context: ssl.SSLContext, files: TlsFiles) -> ssl.SSLContext:
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        check_readable(files.ca, files.certificate, files.key)
        context.load_verify_locations(files.ca)
        # Without a callback, OpenSSL would block on a passphrase prompt.
        context.load_cert_chain(files.certificate, files.key, password=lambda: "")
        if context.protocol == ssl.PROTOCOL_TLS_SERVER:
            for file in (files.ca, files.certificate):
                for certificate in x509.load_pem_x509_certificates(file.read_bytes()):
                    _check_portable(certificate)
    except (OSError, ValueError, UnsupportedAlgorithm) as error:
        where = f"`{files.ca}`, `{files.certificate}` or `{files.key}`"
        raise CertificateError(
            f"cannot load {where}: {error}", path=str(files.certificate)
        ) from error
    return context


def _check_portable(certificate: x509.Certificate) -> None:
    """Raise ValueError for a feature that OpenSSL supports, but BoringSSL does not.

    The application may load a member's certificate into either library.
    """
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

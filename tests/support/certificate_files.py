"""Test certificate chains as files: a root, an intermediate and server certificates.

Invalid certificates can be created too. No product code is used, so that the code under test does
not generate its own input.
"""

from __future__ import annotations

import ipaddress
import subprocess
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import AuthorityInformationAccessOID, NameOID

Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

P256 = "ec -pkeyopt ec_paramgen_curve:P-256"
CA_KEY_USAGE = x509.KeyUsage(
    digital_signature=True,
    key_cert_sign=True,
    crl_sign=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True)
class Issued:
    certificate: x509.Certificate
    key: Key

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    def key_pem(self, password: bytes | None = None) -> bytes:
        return self.key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(password)
            if password
            else serialization.NoEncryption(),
        )


def issue(
    title: str,
    issuer: Issued | None = None,
    *,
    names: tuple[str, ...] = (),
    days: float = 90,
    is_authority: bool = False,
    key: Key | None = None,
    purposes: tuple[x509.ObjectIdentifier, ...] = (),
) -> Issued:
    """Issue a certificate, self-signed if there is no `issuer`.

    A negative `days` means that it expired that many days ago.
    """
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, title)])
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + timedelta(days=min(days, 0) - 1))
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
    )
    # Since Python 3.13, clients require these extensions (RFC 5280 section 4.2.1).
    signer = (issuer.key if issuer else key).public_key()
    builder = builder.add_extension(
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
    )
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer), critical=False
    )
    if is_authority:
        builder = builder.add_extension(CA_KEY_USAGE, critical=True)
    if names:
        alternative = x509.SubjectAlternativeName([_general_name(name) for name in names])
        builder = builder.add_extension(alternative, critical=False)
    if purposes:
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    if issuer is not None:
        place = x509.UniformResourceIdentifier("http://authority.example/issuer.der")
        access = [x509.AccessDescription(AuthorityInformationAccessOID.CA_ISSUERS, place)]
        builder = builder.add_extension(x509.AuthorityInformationAccess(access), critical=False)
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def write(path: Path, *parts: bytes, mode: int = 0o600) -> Path:
    """Write the concatenated parts to a file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(b"".join(parts))
    path.chmod(mode)
    return path


def make_chain(directory: Path, *options: str) -> tuple[Path, Path, Path]:
    """Create a chain with `openssl req`, which also signs what `issue` cannot.

    Args:
        options: For each certificate from the root to the leaf, the arguments after `-newkey`.

    Returns:
        The files of the root, of the leaf with its intermediates, and of the leaf's key.
    """
    for depth, each in enumerate(options):
        issuer = f"-CA {depth - 1}.pem -CAkey {depth - 1}.key" if depth else ""
        files = f"-keyout {depth}.key -out {depth}.pem {issuer}"
        command = f"openssl req -x509 -nodes -subj /CN=depth{depth} {files} -newkey {each}"
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    root, *issued = (directory / f"{depth}.pem" for depth in range(len(options)))
    chain = write(directory / "chain.pem", *map(Path.read_bytes, issued[::-1] or [root]))
    return root, chain, directory / f"{len(options) - 1}.key"


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """A self-signed certificate for 127.0.0.1 and localhost, and its key."""
    folder, own = tmp_path_factory.mktemp("tls"), issue("origin", names=("127.0.0.1", "localhost"))
    return write(folder / "certificate.pem", own.pem), write(folder / "key.pem", own.key_pem())

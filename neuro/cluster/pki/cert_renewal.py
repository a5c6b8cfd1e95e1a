"""Expiry checks and renewal of cluster certificates.

Renewal changes only the validity period and keeps the key. Only one non-secret file has to be
copied, and old and new certificates interoperate during a rollout.

Source: RFC 5280 sections 4.1.2.5 (validity), 4.2.1.1 (the issuer is found by its key).
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from neuro.cluster.pki.ca import (
    CA_DAYS,
    CERTIFICATE_DAYS,
    ISSUED_NAME,
    add_authority_key_id,
    append_line,
    read_ca,
    start_certificate,
)
from neuro.cluster.pki.revocation_list import read_certificate
from neuro.kvstore.mtls.certificates import CertificateError, read_identity
from neuro.kvstore.mtls.trust_store import REVOKED_NAME, has_signed, read_revoked
from neuro.util.atomic_files import replace_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

_WARNING: Final = timedelta(days=14)
_ISSUED = ("node-*.pem", "client-*.pem")


def is_expiring_soon(begin: datetime, end: datetime, now: datetime) -> bool:
    """Whether a certificate expires within 14 days, or within 1/6 of a shorter validity.

    Automatic renewal happens with 1/3 left, so this means that an operator has to act.
    """
    return end - now < min(_WARNING, (end - begin) / 6)


def read_validity_periods(files: Iterable[Path]) -> dict[Path, tuple[datetime, datetime]]:
    """Return the (not before, not after) validity period of each certificate file.

    For a CA bundle, the certificate that expires last is used; for a chain, the leaf. Unreadable
    and empty files are omitted.
    """
    found = {}
    for file in files:
        try:
            certificates = x509.load_pem_x509_certificates(file.read_bytes())
            relevant = certificates[0]
            if _is_ca(relevant):
                relevant = max(certificates, key=lambda each: each.not_valid_after_utc)
        except OSError, ValueError:
            continue
        found[file] = (relevant.not_valid_before_utc, relevant.not_valid_after_utc)
    return found


def renew(ca_dir: Path, files: Sequence[Path] = ()) -> dict[Path, datetime]:
    """Renew certificate files in place, and return the new expiry time of each.

    Args:
        files: Certificates issued by this CA. If empty, all unrevoked node and client certificates
            in the CA's directory. The CA is renewed too if it would expire before them.

    Raises:
        CertificateError: No certificate is found, or one is foreign, revoked or inaccessible.
    """
    old_issuer, key = read_ca(ca_dir)
    chosen = _choose_certificates(ca_dir, old_issuer, files)
    issuer = _renew_ca_if_due(ca_dir, old_issuer, key)
    ends = {}
    if issuer != old_issuer:
        ends[ca_dir / "ca.pem"] = issuer.not_valid_after_utc
    for file, old in chosen.items():
        new = reissue(old, issuer, key, CERTIFICATE_DAYS)
        # Record the serial number first, or the certificate could not be revoked by name.
        urn = read_identity(new.public_bytes(Encoding.DER)).urn
        append_line(ca_dir / ISSUED_NAME, f"{new.serial_number:x} {urn}")
        replace_certificates(file, new)
        ends[file] = new.not_valid_after_utc
    return ends


def _choose_certificates(
    ca_dir: Path, issuer: x509.Certificate, files: Sequence[Path]
) -> dict[Path, x509.Certificate]:
    """Read the certificates to renew, and check that each may be renewed."""
    revoked = read_revoked(ca_dir / REVOKED_NAME)
    chosen = {file: read_certificate(file) for file in files or _find_issued(ca_dir)}
    if not files:
        chosen = {file: old for file, old in chosen.items() if old.serial_number not in revoked}
    if not chosen:
        raise CertificateError(
            f"no certificates found next to `{ca_dir / 'ca.pem'}`: pass the files to renew"
        )
    for file, old in chosen.items():
        if not has_signed(issuer, old):
            raise CertificateError(f"`{file}` was not issued by this CA", path=str(file))
        if old.serial_number in revoked:
            raise CertificateError(f"`{file}` is revoked: issue a new certificate", path=str(file))
    return chosen


def _renew_ca_if_due(
    ca_dir: Path, issuer: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> x509.Certificate:
    """Renew the CA if it would expire before a new certificate. Return its current certificate."""
    is_root = issuer.subject == issuer.issuer  # Only its own issuer can renew an intermediate.
    if not is_root and issuer.not_valid_after_utc < datetime.now(UTC):
        raise CertificateError(
            f"the intermediate CA in `{ca_dir / 'ca.pem'}` has expired: have its issuer renew it"
        )
    if is_root and issuer.not_valid_after_utc < datetime.now(UTC) + timedelta(CERTIFICATE_DAYS):
        file = ca_dir / "ca.pem"
        others = x509.load_pem_x509_certificates(file.read_bytes())[1:]
        issuer = reissue(issuer, issuer, key, CA_DAYS)
        replace_certificates(file, issuer, *others)
    return issuer


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except x509.ExtensionNotFound:
        return False
    return basic.value.ca


def _find_issued(ca_dir: Path) -> list[Path]:
    return [file for pattern in _ISSUED for file in sorted(ca_dir.glob(pattern))]


def reissue(
    old: x509.Certificate, issuer: x509.Certificate, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.Certificate:
    """Reissue a certificate with the same key and extensions, valid for `days` from now."""
    public = old.public_key()
    if not isinstance(public, ec.EllipticCurvePublicKey):
        raise CertificateError(
            f"the certificate of `{old.subject.rfc4514_string()}` does not have an elliptic curve "
            "key"
        )
    # The Subject Key Identifier of a CA must not change: issued certificates refer to it.
    builder = start_certificate(old.subject, issuer.subject, public, days, has_key_id=False)
    for extension in old.extensions:
        if isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = add_authority_key_id(builder, issuer)
        else:
            builder = builder.add_extension(extension.value, critical=extension.critical)
    return builder.sign(key, hashes.SHA256())


def replace_certificates(file: Path, *certificates: x509.Certificate) -> None:
    """Replace a PEM file atomically, because a node may read it at any time."""
    try:
        replace_file(file, b"".join(each.public_bytes(Encoding.PEM) for each in certificates))
    except OSError as error:
        raise CertificateError(f"cannot write `{file}`: {error}", path=str(file)) from error

"""Loading and validation of server certificates and private keys from PEM files.

Keys are matched to certificates by public key, not by file name or order. `CERT,KEY`, a Let's
Encrypt directory and a combined file therefore all work. Errors name the file and line, and suggest
a fix.

Source: RFC 7468 (PEM), RFC 5280 section 4.2, RFC 6125 section 6.4.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import AuthorityInformationAccessOID, ExtensionOID, SignatureAlgorithmOID

from neuro.config.file_snapshot import config_files
from neuro.engine.settings import Certificate
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from cryptography.hazmat.primitives.asymmetric.types import (
        CertificatePublicKeyTypes,
        PrivateKeyTypes,
    )

FILE_BYTES_MAX: Final = 1 << 20
"""Size limit of a PEM file: several hundred certificates, or four bundles of all public CAs."""
SNAPSHOT_GROUP: Final = "certificates"
FILE_COUNT_MAX: Final = 10_000
CHAIN_LENGTH_MAX: Final = 10
RSA_BITS_MIN: Final = 2_048  # The minimum at OpenSSL's usual security level.
_ENDINGS: Final = (".pem", ".crt", ".cer", ".cert", ".key")
ServerKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey
_BEGIN = re.compile(rb"-----BEGIN ([A-Z0-9 ]{1,40})-----")


@dataclass(frozen=True, slots=True)
class ServerCertificate:
    """Server certificate with its chain and key, plus metadata for status reports."""

    served: Certificate
    location: str  # File and line, or the issuer.
    not_before: datetime
    not_after: datetime
    remarks: tuple[str, ...] = ()
    """Warnings about why clients may reject the certificate."""

    @property
    def title(self) -> str:
        """The certificate's first host name, for display."""
        return self.served.names[0] if self.served.names else "(no host name)"

    def days_left(self, now: datetime) -> float:
        """Return the number of days until the certificate expires; negative once it has."""
        return (self.not_after - now).total_seconds() / 86_400


@dataclass(frozen=True, slots=True)
class _Block:
    location: str
    label: str
    pem: bytes
    is_public: bool  # Whether its file is world-readable.

    @property
    def file(self) -> str:
        return self.location.rpartition(":")[0]


@dataclass(slots=True)
class _Found:
    leaves: list[tuple[_Block, x509.Certificate]] = field(default_factory=list)
    issuers: dict[x509.Name, list[x509.Certificate]] = field(default_factory=dict)  # By subject.
    issuers_by_file: dict[str, list[x509.Certificate]] = field(default_factory=dict)
    seen: dict[bytes, x509.Certificate | None] = field(default_factory=dict)
    """Parsed certificates by PEM text, because each chain repeats its issuers; None for a leaf."""
    keys: list[tuple[_Block, ServerKey]] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


def read_certificates(paths: Sequence[Path]) -> list[ServerCertificate]:
    """Load the server certificates from PEM files and directories, in the order of `paths`.

    Raises:
        ConfigError: Some input is unusable. The error lists every problem with its fix.
    """
    found = _Found()
    for path in paths:
        for file in _list_files(path, found.errors):
            _read_file(file, found)
    served = _join(found) if not found.errors else []
    if not served and not found.errors:
        found.errors.append(f"no server certificate found in `{', '.join(map(str, paths))}`")
    if found.errors:
        raise ConfigError(
            "cannot load the certificates: " + "; ".join(found.errors),
            faults=tuple(found.errors),
        )
    return served


def list_files(paths: Sequence[Path]) -> list[Path]:
    """Return the files that `read_certificates` would read, skipping unreadable directories."""
    return [file for path in paths for file in _list_files(path, [])]


def make_server_certificate(
    chain: Sequence[x509.Certificate], key: ServerKey, location: str
) -> ServerCertificate:
    """Build a servable certificate from a chain (leaf first) and its private key.

    `location` says where it came from, for messages.
    """
    leaf = chain[0]
    names = find_names(leaf)
    pem = serialization.Encoding.PEM
    issuers_pem = b"".join(issuer.public_bytes(pem) for issuer in chain[1:])
    return ServerCertificate(
        Certificate(
            names,
            leaf.public_bytes(pem) + issuers_pem,
            key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
            kind=_compute_strength_digest(leaf, key, issuers_pem),
        ),
        location,
        leaf.not_valid_before_utc,
        leaf.not_valid_after_utc,
        tuple(_find_remarks(chain, names, location)),
    )


def find_names(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the DNS names and IP addresses in subjectAltName. The common name is ignored."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return ()
    hosts = [name.lower() for name in names.get_values_for_type(x509.DNSName)]
    return (*hosts, *map(str, names.get_values_for_type(x509.IPAddress)))


# ----------------------------------------------------------------------------- reading


def _list_files(path: Path, errors: list[str]) -> list[Path]:
    """Return `path` if it is a file, or else the PEM files in it and its direct subdirectories."""
    if replayed := config_files.list_replayed(SNAPSHOT_GROUP, path):
        return replayed
    try:
        if not path.is_dir():
            return [path]
        inside = sorted(path.iterdir())
        files = [file for file in inside if file.is_file()]
        files += [file for each in inside if each.is_dir() for file in sorted(each.iterdir())]
    except OSError as error:
        errors.append(f"cannot read `{error.filename or path}`: {error.strerror}")
        return []
    if len(files) > FILE_COUNT_MAX:
        errors.append(f"`{path}` contains {len(files)} files: the limit is {FILE_COUNT_MAX}")
        return []
    return [file for file in files if file.suffix in _ENDINGS and file.is_file()]


def _read_file(file: Path, found: _Found) -> None:
    try:
        data = config_files.read(file, FILE_BYTES_MAX + 1)
        is_public = bool(config_files.read_mode(file) & 0o004)
    except OSError as error:
        hint = "; give the node's user read access" if isinstance(error, PermissionError) else ""
        found.errors.append(f"cannot read `{file}`: {error.strerror}{hint}")
        return
    if len(data) > FILE_BYTES_MAX:
        found.errors.append(f"`{file}` is larger than 1 MiB: expected a PEM certificate or key")
        return
    count = 0
    for block in _split(file, data, found.errors, is_public=is_public):
        count += 1
        _read_block(block, found)
    if not count and not found.errors:
        found.errors.append(
            f"`{file}` is not in PEM format (no `-----BEGIN` line); convert a DER file with "
            f"`openssl x509 -inform der -in {file} -out NEW.pem`"
        )


def _split(file: Path, data: bytes, errors: list[str], *, is_public: bool) -> Iterator[_Block]:
    for match in _BEGIN.finditer(data):
        line = data.count(b"\n", 0, match.start()) + 1
        end = b"-----END %b-----" % match[1]
        stop = data.find(end, match.end())
        location = f"{file}:{line}"
        if stop < 0:
            errors.append(f"`{location}`: truncated PEM block: `{end.decode()}` is missing")
            return
        pem = data[match.start() : stop + len(end)] + b"\n"
        yield _Block(location, match[1].decode(), pem, is_public)


def _read_block(block: _Block, found: _Found) -> None:
    try:
        if block.label in ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"):
            _read_certificate(block, found)
        elif "PRIVATE KEY" in block.label:
            if b"ENCRYPTED" in block.pem:
                found.errors.append(
                    f"`{block.location}`: encrypted private keys are not supported; remove the "
                    "passphrase with `openssl pkey -in OLD.key -out NEW.key`"
                )
                return
            key = _load_key(block.pem)
            if isinstance(key, rsa.RSAPrivateKey) and key.key_size < RSA_BITS_MIN:
                found.errors.append(
                    f"`{block.location}`: an RSA key of {key.key_size} bits is too weak: get a new "
                    f"certificate with a key of at least {RSA_BITS_MIN} bits"
                )
            elif not isinstance(key, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey):
                found.errors.append(
                    f"`{block.location}`: unsupported key type: browsers accept only RSA and ECDSA "
                    "keys"
                )
            else:
                found.keys.append((block, key))
    except (ValueError, TypeError) as error:
        reason = str(error).partition("\n")[0][:200]
        found.errors.append(
            f"`{block.location}`: cannot parse this {block.label.lower()}: {reason}"
        )


def _read_certificate(block: _Block, found: _Found) -> None:
    if block.pem not in found.seen:
        certificate = x509.load_pem_x509_certificate(block.pem)
        if _is_ca(certificate):
            found.seen[block.pem] = certificate
            found.issuers.setdefault(certificate.subject, []).append(certificate)
        else:
            found.seen[block.pem] = None
            found.leaves.append((block, certificate))
    if (issuer := found.seen[block.pem]) is not None:
        found.issuers_by_file.setdefault(block.file, []).append(issuer)


def _load_key(pem: bytes) -> PrivateKeyTypes:
    """Parse a private key, skipping the 70 ms RSA primality test if its numbers are consistent.

    Corruption is still detected, because it makes the numbers inconsistent.
    """
    key = serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)
    if isinstance(key, rsa.RSAPrivateKey) and not _is_rsa_key_consistent(key.private_numbers()):
        return serialization.load_pem_private_key(pem, None)
    return key


def _is_rsa_key_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    """Whether the components of an RSA private key are consistent (RFC 8017 section 3.2)."""
    public = key.public_numbers
    return (
        key.p * key.q == public.n
        and all(
            prime > 2 and key.d % (prime - 1) == exponent and public.e * exponent % (prime - 1) == 1
            for prime, exponent in ((key.p, key.dmp1), (key.q, key.dmq1))
        )
        and key.q * key.iqmp % key.p == 1
    )


def _is_ca(certificate: x509.Certificate) -> bool:
    """Whether this is a CA certificate, as opposed to a possibly self-signed server certificate."""
    try:
        basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except x509.ExtensionNotFound:
        return False
    # `openssl req -x509` sets the CA flag even on server certificates.
    return basic.value.ca and not find_names(certificate)


# ----------------------------------------------------------------------- matching


def _join(found: _Found) -> list[ServerCertificate]:
    """Match each leaf with its key and chain, keeping only the newest for a key and host."""
    served: dict[bytes, list[ServerCertificate]] = {}
    hosts: dict[bytes, set[str]] = {}
    keys = {_encode_public_key(key.public_key()): (block, key) for block, key in found.keys}
    for block, leaf in found.leaves:
        name = _encode_public_key(leaf.public_key())
        if name not in keys:
            found.errors.append(_explain_missing_key(block, leaf, found))
            continue
        chain = _find_chain(leaf, found.issuers_by_file.get(block.file, ()), found.issuers)
        key_block, key = keys[name]
        one = make_server_certificate(chain, key, block.location)
        if key_block.is_public:
            file = key_block.file
            text = f"the private key in `{file}` is world-readable: run `chmod 600 {file}`"
            one = replace(one, remarks=(*one.remarks, text))
        _add_newer(served.setdefault(name, []), hosts.setdefault(name, set()), one)
    for block, key in found.keys:
        if _encode_public_key(key.public_key()) not in served and not found.errors:
            found.errors.append(f"`{block.location}`: no certificate matches this private key")
    return [each for certificates in served.values() for each in certificates]


def _add_newer(known: list[ServerCertificate], hosts: set[str], one: ServerCertificate) -> None:
    """Add a certificate to those with the same key, replacing an older one for the same host.

    `hosts` are all names seen with this key. They avoid a scan, as thousands of sites may share it.
    """
    names = set(one.served.names)
    is_new = bool(names) and hosts.isdisjoint(names)
    hosts.update(names)
    for at, old in enumerate(() if is_new else known):
        if names.intersection(old.served.names) or not names:
            if old.not_after < one.not_after:
                known[at] = one
            return
    known.append(one)


def _explain_missing_key(block: _Block, leaf: x509.Certificate, found: _Found) -> str:
    title = ", ".join(find_names(leaf)[:3]) or leaf.subject.rfc4514_string()
    if len(found.keys) == 1:
        return (
            f"the private key in `{found.keys[0][0].location}` does not match the certificate in "
            f"`{block.location}` ({title}): use the key that the certificate was issued for"
        )
    return (
        f"`{block.location}`: no private key matches this certificate ({title}): add the key file, "
        "as in `--tls CERTIFICATE,KEY`"
    )


def _compute_strength_digest(leaf: x509.Certificate, key: ServerKey, issuers_pem: bytes) -> bytes:
    """Return a digest of everything that OpenSSL's security level check depends on.

    Returns empty bytes if OpenSSL must check this certificate individually.
    """
    signature = leaf.signature_algorithm_oid
    try:
        # The OID of an RSASSA-PSS signature does not identify its hash.
        if signature == SignatureAlgorithmOID.RSASSA_PSS or leaf.public_key() != key.public_key():
            return b""
        signs_itself = leaf.subject == leaf.issuer
    except (ValueError, UnsupportedAlgorithm):
        return b""
    size = key.key_size if isinstance(key, rsa.RSAPrivateKey) else key.curve.name
    attributes = (leaf.public_key_algorithm_oid.dotted_string, size, signature.dotted_string)
    return blake2b(repr((attributes, signs_itself)).encode() + issuers_pem, digest_size=16).digest()


def _encode_public_key(key: CertificatePublicKeyTypes) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _find_chain(
    leaf: x509.Certificate,
    same_file: Sequence[x509.Certificate],
    issuers: Mapping[x509.Name, Sequence[x509.Certificate]],
) -> list[x509.Certificate]:
    """Return the leaf and its intermediates, without roots.

    An issuer can have several certificates (renewed or cross-signed). All of them are sent, in
    file order, because only the client knows which path it can verify (RFC 8446 section 4.4.2).
    Other files are searched only for an issuer that the leaf's own file lacks.
    """
    chain = [leaf]
    for certificate in chain:  # The list grows while it is traversed.
        signers = [each for each in same_file if _has_issued(each, certificate)] or [
            each for each in issuers.get(certificate.issuer, ()) if _has_issued(each, certificate)
        ]
        for signer in signers:
            is_root = signer.subject == signer.issuer
            if not is_root and signer not in chain and len(chain) < CHAIN_LENGTH_MAX:
                chain.append(signer)
    return chain


def _has_issued(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    if certificate.subject == certificate.issuer or issuer.subject != certificate.issuer:
        return False
    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _find_remarks(
    chain: Sequence[x509.Certificate], names: Sequence[str], location: str
) -> Iterator[str]:
    """Yield warnings about why browsers may reject a certificate that can still be served."""
    leaf, last, now = chain[0], chain[-1], datetime.now(UTC)
    if leaf.not_valid_after_utc <= now:
        yield (
            f"the certificate in `{location}` expired on {leaf.not_valid_after_utc:%Y-%m-%d}: "
            "renew it"
        )
    elif leaf.not_valid_before_utc > now:
        begin = f"{leaf.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
        yield (
            f"the certificate in `{location}` is not valid before {begin}: check this host's clock"
        )
    if not names:
        yield (
            f"the certificate in `{location}` has no host name in subjectAltName, which browsers "
            "require"
        )
    # Public CAs issue from intermediates, and link to them in the AIA extension.
    if len(chain) == 1 and _has_issuer_url(last):
        yield (
            f"the certificate in `{location}` lacks its intermediate chain, which some clients "
            "need: "
            "use the file with the full chain, often called `fullchain.pem`"
        )


def _has_issuer_url(certificate: x509.Certificate) -> bool:
    try:
        access = certificate.extensions.get_extension_for_oid(
            ExtensionOID.AUTHORITY_INFORMATION_ACCESS
        ).value
    except x509.ExtensionNotFound:
        return False
    assert isinstance(access, x509.AuthorityInformationAccess)
    return any(item.access_method == AuthorityInformationAccessOID.CA_ISSUERS for item in access)

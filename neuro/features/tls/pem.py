"""Loading and validation of server certificates and private keys from PEM files.

Keys are matched to certificates by public key, not by file name or order. `CERT,KEY`, a Let's
Encrypt directory and a combined file therefore all work. Errors name the file and line, and suggest
a fix. Each certificate must complete a handshake in memory with the engine's TLS library. That and
parsing take most of the time, so a reader does both only for the PEM blocks that are new to it.

Source: RFC 7468 (PEM), RFC 5280 section 4.2, RFC 6125 section 6.4.
"""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, get_origin, get_type_hints

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import AuthorityInformationAccessOID, SignatureAlgorithmOID

from neuro.abi import calls
from neuro.config.file_snapshot import BundledFiles, config_files
from neuro.engine.settings import Certificate
from neuro.errors import ConfigError
from neuro.features.tls.pem_index import Rows, read_index, write_index
from neuro.util import file_status

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from cryptography.hazmat.primitives.asymmetric.types import (
        CertificatePublicKeyTypes,
        PrivateKeyTypes,
    )

FILE_BYTES_MAX: Final = 1 << 20
"""Size limit of a PEM file: several hundred certificates, or four bundles of all public CAs."""
SNAPSHOT_GROUP: Final = "certificates"
FILE_COUNT_MAX: Final = 100_000
"""Files in one directory of certificates. Certbot keeps 5 for each certificate."""
INDEX_CERTIFICATES_MIN: Final = 100
"""Fewer certificates need no index file: parsing them takes less than 0.1 s."""
CHAIN_LENGTH_MAX: Final = 10
RSA_BITS_MIN: Final = 2_048  # As in zig/src/tls/ssl_operations.zig.
_ENDINGS: Final = (".pem", ".crt", ".cer", ".cert", ".key")
ServerKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey
_PARSE_ERRORS: Final = (
    *(ValueError, TypeError, UnsupportedAlgorithm),
    *(x509.DuplicateExtension, x509.InvalidVersion, x509.UnsupportedGeneralNameType),
)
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


class _Block(NamedTuple):
    file: str
    line: int
    label: str
    pem: bytes
    is_public: bool  # Whether its file is world-readable.

    @property
    def location(self) -> str:
        return f"{self.file}:{self.line}"


class _Certificate(NamedTuple):
    """The attributes of a certificate that are needed to match and serve it.

    All except `pem` are stored in the index, so a change needs a new format version there.
    """

    pem: bytes
    names: tuple[str, ...]
    not_before: datetime
    not_after: datetime
    public_key: bytes
    subject: bytes
    issuer: bytes
    key_id: bytes | None
    issuer_key_id: bytes | None
    is_ca: bool
    has_issuer_url: bool
    strength: bytes
    """Everything that the engine's check for weak chains depends on; empty if that is unknown."""


_CERTIFICATE_ROW_TYPES: Final[tuple[Any, ...]] = tuple(
    tuple if get_origin(hint) is tuple else hint for hint in get_type_hints(_Certificate).values()
)[1:]


@dataclass(frozen=True, slots=True, eq=False)
class _Key:
    pem: bytes = field(repr=False)
    public_key: bytes


_Parsed = dict[bytes, _Certificate | _Key]
"""Parsed PEM blocks by the digest of their text."""


@dataclass(slots=True)
class _Found:
    known: _Parsed  # From the previous read.
    index: Rows  # From the previous process.
    parsed: _Parsed = field(default_factory=dict)
    new: list[_Certificate | _Key] = field(default_factory=list)  # In neither of the two.
    leaves: list[tuple[_Block, _Certificate]] = field(default_factory=list)
    issuers: dict[bytes, list[_Certificate]] = field(default_factory=dict)  # By subject.
    issuers_by_file: dict[str, list[_Certificate]] = field(default_factory=dict)
    keys: list[tuple[_Block, _Key]] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    failed: dict[str, str] = field(default_factory=dict)


class UsableCertificates(NamedTuple):
    """The certificates that could be loaded, and the problems with all other input."""

    certificates: list[ServerCertificate]
    errors: tuple[str, ...]
    failed: Mapping[str, str]
    """The error for each name of a certificate that was parsed, but cannot be served."""


class CertificateReader:
    """Loader of server certificates that reuses the work of its last read.

    With an `index_file`, it also reuses the work of an earlier process.
    """

    def __init__(self, index_file: Path | None = None) -> None:
        self._index_file = index_file
        self._known: _Parsed = {}
        self.parsed_count = 0
        """Number of server certificates that had to be parsed, in all reads."""

    def read(self, paths: Sequence[Path | BundledFiles]) -> list[ServerCertificate]:
        """Load the server certificates from PEM files and directories, in the order of `paths`.

        Raises:
            ConfigError: Some input is unusable. The error lists every problem with its fix.
        """
        served, errors, _ = self.read_usable(paths)
        if errors:
            raise ConfigError("cannot load the certificates: " + "; ".join(errors), faults=errors)
        return served

    def read_usable(self, paths: Sequence[Path | BundledFiles]) -> UsableCertificates:
        """Like `read`, but skip the input that is unusable."""
        index_file = self._index_file
        found = _Found(
            self._known, read_index(index_file) if index_file and not self._known else {}
        )
        for path in paths:
            if isinstance(path, BundledFiles):
                for file in _list_bundled(path):
                    _read_blocks(file, path.files[file], found, is_public=False)
            else:
                for file in _list_files(path, found.errors):
                    _read_file(file, found)
        served = _join(found)
        if not served and not found.errors:
            found.errors.append(f"no server certificate found in `{', '.join(map(str, paths))}`")
        count = sum(isinstance(each, _Certificate) and not each.is_ca for each in found.new)
        self.parsed_count += count
        self._known = found.parsed
        if index_file and count and len(served) >= INDEX_CERTIFICATES_MIN:
            write_index(index_file, _make_index(found.parsed))
        return UsableCertificates(served, tuple(found.errors), found.failed)


def read_certificates(paths: Sequence[Path | BundledFiles]) -> list[ServerCertificate]:
    """Load certificates once, with a new `CertificateReader`."""
    return CertificateReader().read(paths)


def list_files(paths: Sequence[Path | BundledFiles]) -> list[str]:
    """Return the files on disk that a reader would read, skipping unreadable directories."""
    on_disk = (path for path in paths if not isinstance(path, BundledFiles))
    return [file for path in on_disk for file in _list_files(path, [])]


def make_server_certificate(
    chain: Sequence[x509.Certificate], key: ServerKey, location: str
) -> ServerCertificate:
    """Build a servable certificate from a chain (leaf first) and its private key.

    `location` says where it came from, for messages.
    """
    return _assemble([*map(_summarize, chain)], _summarize_key(key), location)


def _assemble(
    chain: Sequence[_Certificate], key: _Key, location: str, *remarks: str
) -> ServerCertificate:
    leaf, strengths = chain[0], [each.strength for each in chain]
    is_checked = all(strengths) and leaf.public_key == key.public_key
    return ServerCertificate(
        Certificate(
            leaf.names,
            b"".join([each.pem for each in chain]),
            key.pem,
            kind=b"".join(strengths) if is_checked else b"",
        ),
        location,
        leaf.not_before,
        leaf.not_after,
        (*_find_remarks(chain, location), *remarks),
    )


# ----------------------------------------------------------------------------- reading


def _list_files(path: Path, errors: list[str]) -> list[str]:
    """Return `path` if it is a file, or else the PEM files in it and its direct subdirectories."""
    if replayed := config_files.list_replayed(SNAPSHOT_GROUP, path):
        return replayed
    try:
        if not file_status.is_dir(path):
            return [str(path)]
        inside = _scan(path)
        entries = [entry for entry in inside if _is_file(entry)]
        directories = (
            each for each in inside if not _is_file(each) and file_status.is_dir(Path(each))
        )
        entries += [entry for each in directories for entry in _scan(each)]
    except OSError as error:
        errors.append(f"cannot read `{error.filename or path}`: {error.strerror}")
        return []
    if len(entries) > FILE_COUNT_MAX:
        errors.append(f"`{path}` contains {len(entries)} files: the limit is {FILE_COUNT_MAX}")
        return []
    return [entry.path for entry in entries if _is_pem_name(entry.name) and _is_file(entry)]


def _scan(directory: os.PathLike[str]) -> list[os.DirEntry[str]]:
    with os.scandir(directory) as entries:
        return sorted(entries, key=lambda entry: entry.name)


def _is_file(entry: os.DirEntry[str]) -> bool:
    """Whether this is a file. A link to an inaccessible target counts, so that it is reported."""
    try:
        return entry.is_file()
    except OSError as error:
        return isinstance(error, PermissionError)


def _is_pem_name(name: str) -> bool:
    return name.endswith(_ENDINGS) and name not in _ENDINGS


def _list_bundled(bundle: BundledFiles) -> list[str]:
    """Return the files that `_list_files` would return for the same files on disk."""
    if bundle.name in bundle.files:
        return [bundle.name]
    files = (file for file in bundle.files if _is_pem_name(file.rpartition("/")[2]))
    return sorted(files, key=lambda file: (file.count("/"), file.split("/")))


def _read_file(file: str, found: _Found) -> None:
    try:
        data, mode = config_files.read_with_mode(file, FILE_BYTES_MAX + 1)
    except OSError as error:
        hint = "; give the node's user read access" if isinstance(error, PermissionError) else ""
        found.errors.append(f"cannot read `{file}`: {error.strerror}{hint}")
        return
    _read_blocks(file, data, found, is_public=bool(mode & 0o004))


def _read_blocks(file: str, data: bytes, found: _Found, *, is_public: bool) -> None:
    if len(data) > FILE_BYTES_MAX:
        found.errors.append(f"`{file}` is larger than 1 MiB: expected a PEM certificate or key")
        return
    count, error_count = 0, len(found.errors)
    for block in _split(file, data, found.errors, is_public=is_public):
        count += 1
        _read_block(block, found)
    if not count and len(found.errors) == error_count:
        found.errors.append(
            f"`{file}` is not in PEM format (no `-----BEGIN` line); convert a DER file with "
            f"`openssl x509 -inform der -in {file} -out NEW.pem`"
        )


def _split(file: str, data: bytes, errors: list[str], *, is_public: bool) -> Iterator[_Block]:
    line, counted = 1, 0
    for match in _BEGIN.finditer(data):
        start, end = match.start(), b"-----END %b-----" % match[1]
        line, counted = line + data.count(b"\n", counted, start), start
        if (stop := data.find(end, match.end())) < 0:
            errors.append(f"`{file}:{line}`: truncated PEM block: `{end.decode()}` is missing")
            return
        pem = data[start : stop + len(end)] + b"\n"
        yield _Block(file, line, match[1].decode(), pem, is_public)


def _read_block(block: _Block, found: _Found) -> None:
    digest = _hash_pem(block.pem)
    is_repeated = digest in found.parsed  # Each chain repeats its issuers.
    parsed = found.parsed.get(digest) or found.known.get(digest)
    if parsed is None and (row := found.index.get(digest)) is not None:
        parsed = _restore(block, row)
    if parsed is None:
        if (parsed := _parse(block, found.errors)) is None:
            return
        found.new.append(parsed)
    found.parsed[digest] = parsed
    if isinstance(parsed, _Key):
        found.keys.append((block, parsed))
    elif parsed.is_ca:
        found.issuers_by_file.setdefault(block.file, []).append(parsed)
        if not is_repeated:
            found.issuers.setdefault(parsed.subject, []).append(parsed)
    elif not is_repeated:
        found.leaves.append((block, parsed))


def _restore(block: _Block, row: object) -> _Certificate | _Key | None:
    """Convert a row of the index. Return None if it is malformed."""
    is_key = "PRIVATE KEY" in block.label
    types = (bytes,) if is_key else _CERTIFICATE_ROW_TYPES
    if (
        not isinstance(row, tuple)
        or len(row) != len(types)
        or not all(map(isinstance, row, types, strict=True))
    ):
        return None
    if is_key:
        return _Key(block.pem, *row)
    certificate = _Certificate(block.pem, *row)
    return certificate if all(isinstance(name, str) for name in certificate.names) else None


def _hash_pem(pem: bytes) -> bytes:
    return blake2b(pem, digest_size=32).digest()


def _make_index(parsed: _Parsed) -> Rows:
    """Return the rows of the blocks that are in canonical form, whose text can be served as is."""
    return {
        digest: (each.public_key,) if isinstance(each, _Key) else each[1:]
        for digest, each in parsed.items()
        if _hash_pem(each.pem) == digest
    }


def _parse(block: _Block, errors: list[str]) -> _Certificate | _Key | None:
    """Parse a PEM block. Return None for another kind of block, or after adding an error."""
    try:
        if block.label in ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE"):
            return _summarize(x509.load_pem_x509_certificate(block.pem))
        if "PRIVATE KEY" in block.label:
            return _parse_key(block, errors)
    except _PARSE_ERRORS as error:
        reason = str(error).partition("\n")[0][:200]
        errors.append(f"`{block.location}`: cannot parse this {block.label.lower()}: {reason}")
    return None


def _parse_key(block: _Block, errors: list[str]) -> _Key | None:
    if b"ENCRYPTED" in block.pem:
        reason = (
            "encrypted private keys are not supported; remove the passphrase with "
            "`openssl pkey -in OLD.key -out NEW.key`"
        )
    elif not isinstance(key := _load_key(block.pem), ServerKey):
        reason = "unsupported key type: browsers accept only RSA and ECDSA keys"
    elif isinstance(key, rsa.RSAPrivateKey) and key.key_size < RSA_BITS_MIN:
        reason = (
            f"an RSA key of {key.key_size} bits is too weak: get a new certificate with a key of "
            f"at least {RSA_BITS_MIN} bits"
        )
    else:
        return _summarize_key(key)
    errors.append(f"`{block.location}`: {reason}")
    return None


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


def _summarize_key(key: ServerKey) -> _Key:
    pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return _Key(pem, _encode_public_key(key.public_key()))


def _summarize(certificate: x509.Certificate) -> _Certificate:
    extensions: dict[type, Any] = {type(each.value): each.value for each in certificate.extensions}
    names = _list_names(extensions.get(x509.SubjectAlternativeName))
    basic = extensions.get(x509.BasicConstraints)
    own_id = extensions.get(x509.SubjectKeyIdentifier)
    issuer_id = extensions.get(x509.AuthorityKeyIdentifier)
    subject, issuer = certificate.subject.public_bytes(), certificate.issuer.public_bytes()
    public_key = strength = b""
    with contextlib.suppress(ValueError, UnsupportedAlgorithm):
        key = certificate.public_key()
        public_key = _encode_public_key(key)
        strength = _describe_strength(certificate, key, signs_itself=subject == issuer)
    return _Certificate(
        pem=certificate.public_bytes(serialization.Encoding.PEM),
        names=names,
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        public_key=public_key,
        subject=subject,
        issuer=issuer,
        key_id=None if own_id is None else own_id.digest,
        issuer_key_id=None if issuer_id is None else issuer_id.key_identifier,
        # `openssl req -x509` sets the CA flag even on server certificates.
        is_ca=basic is not None and basic.ca and not names,
        has_issuer_url=any(
            item.access_method == AuthorityInformationAccessOID.CA_ISSUERS
            for item in extensions.get(x509.AuthorityInformationAccess, ())
        ),
        strength=strength,
    )


def _list_names(names: x509.SubjectAlternativeName | None) -> tuple[str, ...]:
    """Return the DNS names and IP addresses in subjectAltName. The common name is ignored."""
    if names is None:
        return ()
    hosts = [name.lower() for name in names.get_values_for_type(x509.DNSName)]
    return (*hosts, *map(str, names.get_values_for_type(x509.IPAddress)))


def _describe_strength(
    certificate: x509.Certificate, key: CertificatePublicKeyTypes, *, signs_itself: bool
) -> bytes:
    signature = certificate.signature_algorithm_oid
    # The OID of an RSASSA-PSS signature does not identify its hash.
    is_pss = signature == SignatureAlgorithmOID.RSASSA_PSS
    digest = certificate.signature_hash_algorithm if is_pss else None
    return b"%a" % [
        certificate.public_key_algorithm_oid.dotted_string,
        key.curve.name
        if isinstance(key, ec.EllipticCurvePublicKey)
        else getattr(key, "key_size", 0),
        signature.dotted_string,
        digest and digest.name,
        signs_itself,
    ]


# ----------------------------------------------------------------------- matching


def _join(found: _Found) -> list[ServerCertificate]:
    """Match each leaf with its key and chain, keeping only the newest for a key and host."""
    served: dict[bytes, list[ServerCertificate]] = {}
    hosts: dict[bytes, set[str]] = {}
    keys = {key.public_key: (block, key) for block, key in found.keys}
    new = {each.pem for each in found.new}
    certified = {leaf.public_key for _, leaf in found.leaves}
    unused = [block for block, key in found.keys if key.public_key not in certified]
    has_read_errors, rejected = bool(found.errors), set[bytes]()
    for block, leaf in found.leaves:
        name = leaf.public_key
        if name not in keys:
            reason = _explain_missing_key(block, leaf, unused)
            found.failed |= dict.fromkeys(leaf.names, reason)
            found.errors += [] if has_read_errors else [reason]  # Those are the likely cause.
            rejected.add(leaf.pem)
            continue
        chain = _find_chain(leaf, found.issuers_by_file.get(block.file, ()), found.issuers)
        key_block, key = keys[name]
        remarks = []
        if key_block.is_public:
            file = key_block.file
            remarks.append(f"the private key in `{file}` is world-readable: run `chmod 600 {file}`")
        one = _assemble(chain, key, block.location, *remarks)
        is_new = key.pem in new or any(each.pem in new for each in chain)
        if is_new and (reason := next(_try_handshake(one), "")):
            found.failed |= dict.fromkeys(leaf.names, reason)
            found.errors.append(reason)
            rejected.add(leaf.pem)
            continue
        _add_newer(served.setdefault(name, []), hosts.setdefault(name, set()), one)
    if unused and not found.errors:
        found.errors.append(f"`{unused[0].location}`: no certificate matches this private key")
    if rejected:  # A known certificate would skip the handshake in the next read.
        found.parsed = {at: each for at, each in found.parsed.items() if each.pem not in rejected}
    return [each for certificates in served.values() for each in certificates]


def _try_handshake(one: ServerCertificate) -> Iterator[str]:
    """Yield an error if the engine cannot complete a handshake with the certificate."""
    failure = calls.find_handshake_failure(one.served.chain_pem, one.served.key_pem)
    if failure is not None:
        yield (
            f"`{one.location}`: a TLS handshake with this certificate ({one.title}) fails: "
            f"{failure.decode().replace('_', ' ').lower()}; get a certificate that allows "
            "`serverAuth` and `digitalSignature`, with an RSA or P-256 key and SHA-256 signatures"
        )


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


def _explain_missing_key(block: _Block, leaf: _Certificate, unused_keys: Sequence[_Block]) -> str:
    title = ", ".join(leaf.names[:3])
    title = title or x509.load_pem_x509_certificate(leaf.pem).subject.rfc4514_string()
    if len(unused_keys) == 1:
        return (
            f"the private key in `{unused_keys[0].location}` does not match the certificate in "
            f"`{block.location}` ({title}): use the key that the certificate was issued for"
        )
    return (
        f"`{block.location}`: no private key matches this certificate ({title}): add the key file, "
        "as in `--tls CERTIFICATE,KEY`"
    )


def _encode_public_key(key: CertificatePublicKeyTypes) -> bytes:
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def _find_chain(
    leaf: _Certificate,
    same_file: Sequence[_Certificate],
    issuers: Mapping[bytes, Sequence[_Certificate]],
) -> list[_Certificate]:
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


def _has_issued(issuer: _Certificate, certificate: _Certificate) -> bool:
    if certificate.subject == certificate.issuer or issuer.subject != certificate.issuer:
        return False
    # Key identifiers exist to build chains (RFC 5280 section 4.2.1.1). Clients verify signatures.
    if issuer.key_id is not None and issuer.key_id == certificate.issuer_key_id:
        return True
    signed, signer = (x509.load_pem_x509_certificate(each.pem) for each in (certificate, issuer))
    try:
        signed.verify_directly_issued_by(signer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _find_remarks(chain: Sequence[_Certificate], location: str) -> Iterator[str]:
    """Yield warnings about why browsers may reject a certificate that can still be served."""
    leaf, now = chain[0], datetime.now(UTC)
    if leaf.not_after <= now:
        yield (f"the certificate in `{location}` expired on {leaf.not_after:%Y-%m-%d}: renew it")
    elif leaf.not_before > now:
        begin = f"{leaf.not_before:%Y-%m-%d %H:%M} UTC"
        yield (
            f"the certificate in `{location}` is not valid before {begin}: check this host's clock"
        )
    if not leaf.names:
        yield (
            f"the certificate in `{location}` has no host name in subjectAltName, which browsers "
            "require"
        )
    # Public CAs issue from intermediates, and link to them in the AIA extension.
    if len(chain) == 1 and leaf.has_issuer_url:
        yield (
            f"the certificate in `{location}` lacks its intermediate chain, which some clients "
            "need: "
            "use the file with the full chain, often called `fullchain.pem`"
        )

"""Schema of the `[https]` section, and the parser for the value of `--tls`.

Certificates themselves are loaded by `neuro.features.tls`.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import urlsplit

from neuro.config.file_snapshot import BundledFiles
from neuro.config.option_declaration import FileUse, option
from neuro.config.sections.acme_dns import find_acme_dns_conflicts
from neuro.config.value_types import BOOLEAN, DURATION, PATH, ValueType, choice
from neuro.errors import UnitError
from neuro.util.private_domains import PRIVATE_SUFFIXES, UNREGISTERED_SUFFIXES

if TYPE_CHECKING:
    from neuro.config.option_declaration import Values
    from neuro.config.sites.schema import SiteConfig

LOCAL_CA_FILE: Final = "https/ca/ca.pem"
"""The certificate of the node's own CA, within the data directory."""
AUTO: Final = "auto"
OFF: Final = "off"
ACME: Final = "acme"
OPTIONAL: Final = "optional"
REQUIRED: Final = "required"
LETS_ENCRYPT: Final = "https://acme-v02.api.letsencrypt.org/directory"
_PUBLIC_CA_HOSTS: Final = (".letsencrypt.org", ".zerossl.com", ".pki.goog", ".ssl.com")
_PATHS_MAX: Final = 64  # A directory can hold any number of certificates.
_NAMES_MAX: Final = 100  # The limit of Let's Encrypt for one certificate.
_YEAR_MS: Final = 365 * 86_400_000

Source = Literal["auto", "off", "acme"] | tuple[Path | BundledFiles, ...]
"""Source of certificates: a keyword, or the files and directories that contain them and their keys.
"""


def _parse_source(text: str) -> Source:
    if text in (AUTO, OFF, ACME):
        return text  # type: ignore[return-value]  # mypy does not narrow by `in`
    parts = [part.strip() for part in text.split(",")]
    if not all(parts) or "\0" in text or len(parts) > _PATHS_MAX:
        raise UnitError(
            f"invalid certificate source `{text}`: expected `auto`, `acme`, `off`, "
            "`CERTIFICATE,KEY` or a directory",
            text=text,
        )
    return tuple(Path(part) for part in parts)


def _format_source(source: Source) -> str:
    return source if isinstance(source, str) else ",".join(map(str, source))


def _parse_names(text: str) -> tuple[str, ...]:
    parts = text.split(",") if text else []
    names = tuple(dict.fromkeys(part.strip().lower() for part in parts))
    for name in names:
        if re.fullmatch(r"(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9-]{1,63}|[0-9a-f:]+", name) is None:
            raise UnitError(
                f"invalid host name `{name}`: expected names like `example.org,www.example.org`",
                text=text,
            )
    if len(names) > _NAMES_MAX:
        raise UnitError(
            f"too many names: found {len(names)}, but a certificate can have at most {_NAMES_MAX}",
            text=text,
        )
    return names


def _parse_exact_names(text: str) -> tuple[str, ...]:
    if "*" in text:
        raise UnitError(f"`{text}`: this setting does not support `*`; name each host", text=text)
    return _parse_names(text)


def _parse_email(text: str) -> str:
    if re.fullmatch(r"[!-?A-~]+@[A-Za-z0-9.-]+", text, re.ASCII) is None:
        raise UnitError(
            f"invalid email address `{text}`: expected one like `you@example.org`", text=text
        )
    return text


def _parse_directory(text: str) -> str:
    try:
        parts = urlsplit(text)
        is_valid = parts.scheme == "https" and bool(parts.hostname) and parts.username is None
    except ValueError:
        is_valid = False
    if not is_valid or not text.isascii() or " " in text:
        raise UnitError(
            f"invalid ACME directory `{text}`: expected an `https://` URL, like `{LETS_ENCRYPT}`",
            text=text,
        )
    return text


CERTIFICATES: Final = ValueType(
    "`auto`, `acme`, `off` or paths",
    "`auto`, `acme`, `off`, or files like `CERTIFICATE,KEY`",
    "auto|acme|off|CERTIFICATE,KEY|DIR",
    _parse_source,
    _format_source,
    is_path=True,
    is_list=True,
)
HOST_NAMES: Final = ValueType(
    "names", "`NAME,...`", "NAME,...", _parse_names, ",".join, is_list=True
)
EXACT_HOST_NAMES: Final = ValueType(
    "names", "`NAME,...`", "NAME,...", _parse_exact_names, ",".join, is_list=True
)
EMAIL: Final = ValueType("email address", "`you@example.org`", "EMAIL", _parse_email, str)
DIRECTORY_URL: Final = ValueType("URL", "an `https://` URL", "URL", _parse_directory, str)


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpsConfig:
    """TLS termination for clients. Every client port accepts both HTTPS and plain HTTP."""

    certificates: Source = option(
        CERTIFICATES,
        "Source of the certificates that are served to clients. `acme` obtains them from Let's "
        "Encrypt. `auto` issues them from the node's own CA, which clients must be configured to "
        "trust. A list of files or directories loads your own certificates and keys, and pairs "
        "them automatically. `off` disables HTTPS",
        reason="HTTPS works locally without setup, and plain HTTP is still served",
        default=AUTO,
        flag="--tls",
        variable="NEUROCACHE_HTTPS",
        file=FileUse("reload", is_secret=True),
        is_public=True,
    )
    names: tuple[str, ...] = option(
        HOST_NAMES,
        "Host names in the certificates that `acme` requests or `auto` issues",
        reason="the sites already list their hosts",
        default=(),
        default_text="the hosts of all sites; `auto` adds this host's names and addresses",
        is_public=True,
    )
    email: str | None = option(
        EMAIL,
        "Contact address for the ACME account. The CA may use it to report problems",
        is_public=False,
    )
    acme_directory: str = option(
        DIRECTORY_URL,
        "Directory URL of the ACME server. Requesting a certificate accepts the server's terms of "
        "service. For testing, use `https://acme-staging-v02.api.letsencrypt.org/directory`",
        reason="Let's Encrypt is free and trusted by all common clients",
        default=LETS_ENCRYPT,
        is_public=False,
    )
    acme_ca_file: Path | None = option(
        PATH,
        "CA certificates for verifying a private ACME server. They must have the `keyUsage` "
        "extension (RFC 5280). If unset, the system trust store is used",
        file=FileUse("reload", is_secret=False),
        is_public=True,
    )
    acme_eab_file: Path | None = option(
        PATH,
        "File with the key ID and HMAC key for ACME external account binding (EAB). Let's Encrypt "
        "does not require it",
        file=FileUse("reload", is_secret=True),
        is_public=True,
    )
    client_certificates: str = option(
        choice(OFF, OPTIONAL, REQUIRED),
        "Mutual TLS (mTLS) for clients. `required` rejects clients without a valid certificate "
        "and redirects HTTP to HTTPS. `optional` rejects only clients that present an invalid "
        "certificate",
        reason="public sites do not authenticate clients",
        default=OFF,
        is_public=True,
    )
    client_ca_file: Path | None = option(
        PATH,
        "CA certificates (PEM) for verifying client certificates",
        file=FileUse("reload", is_secret=False),
        is_public=True,
    )
    redirect: bool = option(
        BOOLEAN,
        "Redirect HTTP requests to HTTPS with status 308",
        reason="without a trusted certificate, the redirect would end in a browser error",
        default=False,
        default_text="true with `acme`, otherwise false",
        derive=lambda values: values["https.certificates"] == ACME,
        flag="--https-redirect",
        is_public=True,
    )
    hsts_ms: int = option(
        DURATION,
        "`max-age` of the `Strict-Transport-Security` (HSTS) header; 0 omits the header. Browsers "
        "use only HTTPS until it expires, so start with `5m`",
        reason="it commits the site to HTTPS, which only you can decide",
        default=0,
        minimum=0,
        maximum=2 * _YEAR_MS,
        is_public=True,
    )


def should_redirect_to_https(config: HttpsConfig) -> bool:
    """Whether plaintext HTTP requests are redirected to HTTPS.

    Required client certificates imply a redirect, because plain HTTP would bypass them.
    """
    return config.redirect or config.client_certificates == REQUIRED


def certificate_names(configured: Sequence[str], sites: Sequence[SiteConfig]) -> tuple[str, ...]:
    """Return the host names that need certificates: `configured`, or else the hosts of `sites`."""
    hosts = (host for site in sites for host in site.hosts if host != "*")
    return tuple(configured) or tuple(dict.fromkeys(hosts))


def select_acme_names(names: Sequence[str], directory: str) -> tuple[str, ...]:
    """Return the names to order from an ACME server. The node's own CA certifies the others.

    No server can validate a name of the loopback interface. Public CAs also reject the other
    private names and addresses, whereas an unknown server may be a private CA for them.
    """
    is_public_ca = (urlsplit(directory).hostname or "").endswith(_PUBLIC_CA_HOSTS)
    return tuple(name for name in names if _can_validate(name, is_public_ca=is_public_ca))


def _can_validate(name: str, *, is_public_ca: bool) -> bool:
    try:
        address = ipaddress.ip_address(name.strip("[]"))
    except ValueError:
        if is_public_ca:
            return "." in name and not name.endswith(PRIVATE_SUFFIXES + UNREGISTERED_SUFFIXES)
        return not f".{name}".endswith(".localhost")
    return address.is_global if is_public_ca else not address.is_loopback


def find_https_conflicts(values: Values, sites: Sequence[SiteConfig]) -> Iterator[str]:
    """Yield an error message for each problem with the client certificate or ACME settings."""
    yield from find_acme_dns_conflicts(values)
    verifies_clients = values["https.client_certificates"] != OFF
    if verifies_clients and values["https.certificates"] == OFF:
        yield "client certificates require HTTPS, which is disabled; remove `--tls off`"
    if verifies_clients and values["https.client_ca_file"] is None:
        yield "client certificates require a CA; add `--set https.client_ca_file=FILE`"
    if not verifies_clients and values["https.client_ca_file"] is not None:
        yield (
            "a client CA is set, but client certificates are off; add "
            "`--set https.client_certificates="
            "required`"
        )
    if values["https.certificates"] != ACME:
        return
    names = certificate_names(values["https.names"], sites)
    # A node without any site gets its host names with its first revision.
    if not names and (sites or values["origin.url"] or not values["cluster.enabled"]):
        yield "`acme` requires host names; add `--site HOST=ORIGIN`, or set `https.names`"
    if not any(values[key] for key in ("zone.name", "acme_dns.provider", "acme_dns.hook")):
        yield from find_wildcard_errors(values["https.names"], values["https.acme_directory"])


def find_wildcard_errors(names: Sequence[str], directory: str) -> Iterator[str]:
    """Yield an error message for each name that a node without DNS-01 cannot order."""
    for name in select_acme_names([name for name in names if name.startswith("*.")], directory):
        yield (
            f"the wildcard `{name}` requires the DNS-01 challenge, which needs `--zone`, "
            "`acme_dns.provider` or `acme_dns.hook`; set one, or list each host with `https.names`"
        )

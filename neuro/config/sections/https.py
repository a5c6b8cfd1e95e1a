"""The options of https: where certificates come from, and what is said to clients in clear.

Owns that part of the schema, and the grammar of `--tls`. Never reads a certificate.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal
from urllib.parse import urlsplit

from neuro.config.kinds import BOOLEAN, DURATION, PATH, Kind, choice
from neuro.config.option import option
from neuro.errors import UnitError

if TYPE_CHECKING:
    from neuro.config.option import Values
    from neuro.config.sites.schema import SiteConfig

AUTO: Final = "auto"
OFF: Final = "off"
ACME: Final = "acme"
OPTIONAL: Final = "optional"
REQUIRED: Final = "required"
LETS_ENCRYPT: Final = "https://acme-v02.api.letsencrypt.org/directory"
_LETS_ENCRYPT_HOSTS: Final = ".letsencrypt.org"
_PRIVATE_ENDS: Final = (".local", ".internal", ".localhost", ".test")
_PATHS_MAX: Final = 64  # a folder holds any number
_NAMES_MAX: Final = 100  # what Let's Encrypt puts into one certificate
_YEAR_MS: Final = 365 * 86_400_000

Source = Literal["auto", "off", "acme"] | tuple[Path, ...]
"""A word, or the files and folders that hold certificates and keys."""


def _parse_source(text: str) -> Source:
    if text in (AUTO, OFF, ACME):
        return text  # type: ignore[return-value]  # mypy does not narrow by `in`
    parts = [part.strip() for part in text.split(",")]
    if not all(parts) or "\0" in text or len(parts) > _PATHS_MAX:
        raise UnitError(
            f"`{text}` is no source of certificates: write `auto`, `acme`, `off`, "
            "`CERTIFICATE,KEY`, or a folder",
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
                f"`{name}` is no host name: write names like `example.org,www.example.org`",
                text=text,
            )
    if len(names) > _NAMES_MAX:
        raise UnitError(f"one certificate has at most {_NAMES_MAX} names", text=text)
    return names


def _parse_exact_names(text: str) -> tuple[str, ...]:
    if "*" in text:
        raise UnitError(f"`{text}`: this setting does not support `*`; name each host", text=text)
    return _parse_names(text)


def _parse_email(text: str) -> str:
    if re.fullmatch(r"[!-?A-~]+@[A-Za-z0-9.-]+", text, re.ASCII) is None:
        raise UnitError(f"`{text}` is no address: write `you@example.org`", text=text)
    return text


def _parse_directory(text: str) -> str:
    try:
        parts = urlsplit(text)
        is_good = parts.scheme == "https" and bool(parts.hostname) and parts.username is None
    except ValueError:
        is_good = False
    if not is_good or not text.isascii() or " " in text:
        raise UnitError(
            f"`{text}` is no ACME directory: write its `https://` URL, like `{LETS_ENCRYPT}`",
            text=text,
        )
    return text


CERTIFICATES: Final = Kind(
    "source",
    "`auto`, `acme`, `off`, or files like `CERTIFICATE,KEY`",
    "auto|acme|off|CERTIFICATE,KEY|FOLDER",
    _parse_source,
    _format_source,
    is_path=True,
    is_list=True,
)
HOST_NAMES: Final = Kind("names", "`NAME,...`", "NAME,...", _parse_names, ",".join, is_list=True)
EXACT_HOST_NAMES: Final = Kind(
    "names", "`NAME,...`", "NAME,...", _parse_exact_names, ",".join, is_list=True
)
EMAIL: Final = Kind("address", "`you@example.org`", "EMAIL", _parse_email, str)
DIRECTORY_URL: Final = Kind("URL", "an `https://` URL", "URL", _parse_directory, str)


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpsConfig:
    """Certificates for clients of the edge, whose port speaks TLS and clear HTTP alike."""

    certificates: Source = option(
        CERTIFICATES,
        "Where certificates come from: `auto`, from an authority of this node's own that clients "
        "have to be told to trust; `acme`, from Let's Encrypt; files and folders with certificates "
        "and keys, which find each other; or `off`",
        reason="https works at once on this machine, and http is served as before",
        default=AUTO,
        flag="--tls",
        variable="NEUROCACHE_HTTPS",
    )
    names: tuple[str, ...] = option(
        HOST_NAMES,
        "Host names that `acme` asks a certificate for, and `auto` puts into its own",
        reason="whoever has a site has named them",
        default=(),
        default_text="the hosts of the sites; `auto` adds this machine's names and addresses",
        flag="--tls-names",
    )
    email: str | None = option(
        EMAIL,
        "Where the authority behind `acme` writes to when something is wrong",
        flag="--tls-email",
    )
    acme_directory: str = option(
        DIRECTORY_URL,
        "Directory of the ACME server; who asks it for a certificate agrees to its terms. To try "
        "things out: `https://acme-staging-v02.api.letsencrypt.org/directory`",
        reason="free, and trusted by every client",
        default=LETS_ENCRYPT,
        flag="--acme-directory",
    )
    acme_ca_file: Path | None = option(
        PATH,
        "Certificate authorities that vouch for the ACME server itself, for one of your own; none: "
        "the system's",
        flag="--acme-ca",
    )
    acme_eab_file: Path | None = option(
        PATH,
        "File with the key id and the HMAC key by which the ACME server knows whose account it is "
        "(external account binding); Let's Encrypt asks for none",
        flag="--tls-eab",
    )
    client_certificates: str = option(
        choice(OFF, OPTIONAL, REQUIRED),
        "Whether clients have to show a certificate: `required` refuses who has none, and sends "
        "clients by http to https; `optional` refuses only who shows a false one",
        reason="a public site is for everybody",
        default=OFF,
        flag="--client-certificates",
    )
    client_ca_file: Path | None = option(
        PATH,
        "Certificate authorities, in PEM, that vouch for clients",
        flag="--client-ca",
    )
    redirect: bool = option(
        BOOLEAN,
        "Send clients that come by http to https, with status 308",
        reason="without a certificate that they trust they would be sent into an error",
        default=False,
        flag="--https-redirect",
    )
    hsts_ms: int = option(
        DURATION,
        "Have browsers use nothing but https for so long (Strict-Transport-Security); 0: do not. "
        "Cannot be taken back before: begin with `5m`",
        reason="a promise that only the operator can give",
        default=0,
        flag="--hsts",
        minimum=0,
        maximum=2 * _YEAR_MS,
    )


def sends_to_https(config: HttpsConfig) -> bool:
    """Whether clients in clear are: there they would have to show nothing."""
    return config.redirect or config.client_certificates == REQUIRED


def find_names(named: Sequence[str], sites: Sequence[SiteConfig]) -> tuple[str, ...]:
    """The host names that certificates are for: those named, else those of the sites."""
    hosts = (host for site in sites for host in site.hosts if host != "*")
    return tuple(named) or tuple(dict.fromkeys(hosts))


def find_https_conflicts(values: Values, sites: Sequence[SiteConfig]) -> Iterator[str]:
    """Why clients could not show their certificates, or `acme` not get one."""
    asks = values["https.client_certificates"] != OFF
    if asks and values["https.certificates"] == OFF:
        yield "clients show certificates by https alone, which is off: leave out `--tls off`"
    if asks and values["https.client_ca_file"] is None:
        yield "whose certificates may clients show? Name the authority's file by `--client-ca FILE`"
    if not asks and values["https.client_ca_file"] is not None:
        yield "no client is asked for a certificate: add `--client-certificates required`"
    if values["https.certificates"] != ACME:
        return
    names = find_names(values["https.names"], sites)
    if not names:
        yield "`acme` needs the names of your sites: add `--tls-names example.org,www.example.org`"
    # Which names another authority signs, only that one knows.
    is_public = (urlsplit(values["https.acme_directory"]).hostname or "").endswith(
        _LETS_ENCRYPT_HOSTS
    )
    for name in names:
        if name.startswith("*.") and values["zone.name"] is None:
            yield (
                f"`acme` cannot prove that `{name}` is yours without `--zone`: name the hosts one "
                "by one with `--tls-names`, or get the certificate with another program"
            )
        elif is_public and ("." not in name or name.endswith(_PRIVATE_ENDS)):
            yield (
                f"`{name}` is not a name of the public internet: use `--tls auto` for it, or an "
                "authority of your own with `--acme-directory URL`"
            )

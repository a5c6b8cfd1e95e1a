"""Schema of the `[acme_dns]` section.

It names a program to run and credentials to send. It must therefore stay out of
`neuro.config.revision.SHARED_SECTIONS`, which clients of the admin API can change.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import importlib.util
import re
from dataclasses import dataclass
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.config.option_declaration import option
from neuro.config.value_types import ADDRESSES, DURATION, PATH, ValueType
from neuro.errors import UnitError
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config.option_declaration import Values

PROVIDERS_PACKAGE: Final = "lexicon._private.providers"
"""Lexicon's public client downloads the Public Suffix List, and finds no providers when frozen."""
_UNSUPPORTED: Final = ("auto", "gransy", "localzone", "oci", "qcloud", "route53", "softlayer")
"""Providers that need further packages or programs."""


def _has_provider(name: str) -> bool:
    """Whether Lexicon has the provider. Importing the package would load all its dependencies."""
    root, *subpackages = PROVIDERS_PACKAGE.split(".")
    package = importlib.util.find_spec(root)
    locations = package.submodule_search_locations if package else None
    paths = [str(Path(each, *subpackages)) for each in locations or ()]
    return PathFinder.find_spec(f"{PROVIDERS_PACKAGE}.{name}", paths) is not None


def _parse_provider(text: str) -> str:
    is_allowed = re.fullmatch(r"[a-z0-9]{1,64}", text) and text not in _UNSUPPORTED
    if not is_allowed or not _has_provider(text):
        raise UnitError(
            f"unsupported DNS provider `{text}`: expected a Lexicon provider such as `cloudflare`; "
            "use `acme_dns.hook` for others",
            text=text,
        )
    return text


PROVIDER: Final = ValueType("name", "a name like `cloudflare`", "NAME", _parse_provider, str)


@dataclass(frozen=True, slots=True, kw_only=True)
class AcmeDnsConfig:
    """ACME DNS-01 challenges at your DNS provider. A cluster configuration cannot set these."""

    provider: str | None = option(
        PROVIDER,
        "Name of the DNS provider in the Lexicon library, such as `cloudflare`, `hetzner`, or "
        "`ddns` for RFC 2136",
        is_public=True,
    )
    credentials_file: Path | None = option(
        PATH, "TOML file with the options of the DNS provider, such as `auth_token`", is_public=True
    )
    hook: Path | None = option(
        PATH,
        "Program that changes the TXT record, instead of a provider. Its arguments are `present` "
        "or `cleanup`, the record's name and its value",
        is_public=True,
    )
    name_servers: tuple[Address, ...] = option(
        ADDRESSES,
        "Authoritative name servers to query for the zone and the TXT record. Set them if this "
        "host's resolver has a private view of the zone. A zone that none of them serves is "
        "looked up with the host's resolver",
        reason="the CA queries the same servers",
        default=(),
        default_text="the zone's NS records",
        is_public=True,
    )
    propagation_timeout_ms: int = option(
        DURATION,
        "Maximum wait for the TXT record to appear on all name servers",
        reason="enough for most providers; the wait ends when the record appears",
        default=120_000,
        minimum=1_000,
        maximum=300_000,
        is_public=True,
    )

    @property
    def is_enabled(self) -> bool:
        """Whether a provider or a hook is configured."""
        return self.provider is not None or self.hook is not None


def find_acme_dns_conflicts(values: Values) -> Iterator[str]:
    """Yield an error message for each combination of `[acme_dns]` settings that cannot work."""
    if values["acme_dns.provider"] and values["acme_dns.hook"]:
        yield "`acme_dns.provider` and `acme_dns.hook` are both set; remove one"
    if bool(values["acme_dns.provider"]) != bool(values["acme_dns.credentials_file"]):
        yield "`acme_dns.provider` and `acme_dns.credentials_file` require each other; set both"

"""Status types and metrics of the certificates that are served to clients."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict

from neuro.telemetry.schemas.status import Expiry, declare_expiry_gauges
from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
)

_Source = TypedDict("_Source", {"from": str})


class Certificate(_Source, Expiry):
    """A certificate served to clients. `from` is its file or its issuing CA."""

    names: list[str]
    remarks: list[str]


class AcmeOrder(TypedDict):
    """The state of the ACME certificate for one host name."""

    name: str
    has_certificate: bool
    failures: int
    reason: Annotated[str | None, "Why the last attempt failed"]
    next_try_at: str | None


_EXPIRES_IN, _EXPIRING_SOON = declare_expiry_gauges(
    "certificate", "the host's certificate", "host", lambda each: next(iter(each["names"]), "")
)


class ServedCertificates(TypedDict):
    """The fields of `Https` that the certificate store reports."""

    source: str
    certificates: Annotated[list[Certificate], _EXPIRES_IN, _EXPIRING_SOON]
    error: Annotated[
        str | None,
        Gauge(
            "certificates_rejected",
            "1 while new certificates are present but cannot be loaded",
            read=lambda stats: stats["error"] is not None,
        ),
    ]
    http3_error: Annotated[str | None, "Why the UDP port cannot be opened"]


class Https(ServedCertificates):
    """The certificates served to clients, and their source."""

    acme: Annotated[list[AcmeOrder] | None, "Null if ACME is not used"]
    public_url_error: Annotated[str | None, "Why peers do not redirect to `sharing.public_url`"]


class CertificateLoads(TypedDict):
    """The work of loading certificates."""

    parsed: Annotated[
        int,
        Counter(
            "config_certificates_parsed",
            "Server certificates parsed from files at the start, or because they were new",
        ),
    ]


class TlsFields(TypedDict):
    """The fields that TLS adds to the status of a node."""

    https: NotRequired[Https | None]

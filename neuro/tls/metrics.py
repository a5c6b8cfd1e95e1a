"""Prometheus metrics for the expiry of server and cluster certificates.

Label values are host and file names from the operator's configuration.
"""

from __future__ import annotations

import time
from datetime import datetime
from typing import TYPE_CHECKING, Protocol

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.status import CertificateFile, Expiry, Https


class Control(Protocol):
    """The part of a control plane that reports its certificate files."""

    def describe_certificates(self) -> Iterable[CertificateFile]:
        """Return the `certificates` section of the status document."""
        ...


class CertificateCollector(Collector):
    """Prometheus collector of certificate expiry, evaluated at scrape time.

    Args:
        describe: Returns `https` of the status document, or None during startup.
        find_control: Returns the control plane, or None if there is none.
    """

    def __init__(
        self,
        describe: Callable[[], Https | None],
        find_control: Callable[[], Control | None],
    ) -> None:
        self._describe = describe
        self._find_control = find_control

    def describe(self) -> Iterable[Metric]:
        """Return no metrics in advance, because certificate names are known only at scrape time."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the expiry gauges for each certificate, and whether a reload was rejected."""
        control = self._find_control()
        files = [] if control is None else control.describe_certificates()
        yield from _make_gauges(
            "certificate_file",
            "the cluster, etcd or CA certificate in this file",
            "file",
            ((each["file"], each) for each in files),
        )
        state = self._describe()
        if state is None:
            return
        yield from _make_gauges(
            "certificate",
            "the host's certificate",
            "host",
            ((each["names"][0] if each["names"] else "", each) for each in state["certificates"]),
        )
        yield GaugeMetricFamily(
            "neurocache_certificates_rejected",
            "1 while new certificates are present but cannot be loaded",
            value=float(state["error"] is not None),
        )


def _make_gauges(
    name: str, subject: str, label: str, rows: Iterable[tuple[str, Expiry]]
) -> Iterator[Metric]:
    """Yield the time-to-expiry and expiring-soon gauges. The earliest expiry wins per label."""
    left: dict[str, float] = {}
    is_soon: dict[str, bool] = {}
    for owner, row in rows:
        seconds = datetime.fromisoformat(row["expires_at"]).timestamp() - time.time()
        left[owner] = min(seconds, left.get(owner, seconds))
        is_soon[owner] = row["expiring_soon"] or is_soon.get(owner, False)
    expiry = GaugeMetricFamily(
        f"neurocache_{name}_expires_in_seconds",
        f"Time until {subject} expires; negative once it has expired",
        labels=[label],
    )
    ending = GaugeMetricFamily(
        f"neurocache_{name}_expiring_soon",
        f"1 if {subject} is overdue for replacement: it expires within 14 days or 1/6 of "
        "its validity period, whichever is shorter",
        labels=[label],
    )
    for owner, seconds in left.items():
        expiry.add_metric([owner], seconds)
        ending.add_metric([owner], float(is_soon[owner]))
    yield expiry
    yield ending

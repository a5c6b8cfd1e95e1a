"""Prometheus metrics per site, and for the DNS server.

The number of site labels is bounded, because each adds event loop time to every scrape.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry import site_rollups as numbers
from neuro.telemetry.metric_families import counter, gauge, histogram, labeled_counter

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.status import Dns

SITES_MAX: Final = 100
"""Number of sites with their own label. The rest are combined."""
OTHER: Final = "(other)"
_COUNTERS: Final = (
    (numbers.REQUESTS, "site_requests", "Completed responses of the site"),
    (numbers.BYTES, "site_body_bytes", "Response body bytes of the site"),
    (
        numbers.LOOKUPS,
        "site_lookups",
        "Responses of the site to requests that could have been served from the cache",
    ),
    (
        numbers.HITS,
        "site_hits",
        "Responses of the site served from the cache without waiting for an origin",
    ),
)


class SiteCollector(Collector):
    """Prometheus collector for this node's requests, bytes, hits and response times per site."""

    def __init__(self, read: Callable[[], numbers.SiteCounts]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yield the per-site metrics from one snapshot of the engine's counters."""
        found = self._read()
        named = {title: row for title, row in found.rows.items() if 0 < row <= SITES_MAX}
        sites = {title: found.read(row) for title, row in named.items() if title in found.titles}
        others = (0, *range(SITES_MAX + 1, len(found.rows)))
        sites[OTHER] = numbers.add_counts(map(found.read, others))
        for at, name, text in _COUNTERS:
            yield labeled_counter(
                name, text, "site", ((site, row[at]) for site, row in sites.items())
            )
        responses = CounterMetricFamily(
            "neurocache_site_responses",
            "Completed responses of the site by HTTP status class",
            labels=["site", "status_class"],
        )
        for site, row in sites.items():
            for index in range(4):
                responses.add_metric([site, f"{2 + index}xx"], row[numbers.STATUS_2XX + index])
        yield responses
        yield histogram(
            "site_duration_seconds",
            "Time from receiving the request headers to passing the last response byte "
            "to the kernel, by site",
            [
                (
                    (site,),
                    numbers.TIME_BOUNDS_S,
                    row[numbers.TIMES :],
                    row[numbers.TIME_SUM_US] / 1e6,
                )
                for site, row in sites.items()
            ],
            labels=("site",),
        )


class ConfigLoadCollector(Collector):
    """Prometheus collector for the work of loading configurations.

    Args:
        read: Returns the number of compiled sites and the number of parsed certificates.
    """

    def __init__(self, read: Callable[[], tuple[int, int]]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yield both counters."""
        sites, certificates = self._read()
        yield counter(
            "config_sites_compiled",
            "Sites compiled at the start, or because a reload or revision has changed them",
            sites,
        )
        yield counter(
            "config_certificates_parsed",
            "Server certificates parsed from files at the start, or because they were new",
            certificates,
        )


class DnsCollector(Collector):
    """Prometheus collector for the node's DNS server."""

    def __init__(self, describe: Callable[[], Dns | None]) -> None:
        self._describe = describe

    def collect(self) -> Iterator[Metric]:
        """Yield the DNS metrics, or nothing if no zone is configured."""
        if (dns := self._describe()) is None:
            return
        yield gauge(
            "dns_listening", "1 if the node's name server is listening", dns["is_listening"]
        )
        text = "DNS queries: `udp`, `tcp` and `limited` (rate limited)"
        yield labeled_counter("dns_queries", text, "kind", dns["queries"].items())
        nodes = GaugeMetricFamily(
            "neurocache_dns_nodes",
            "Nodes of the DNS zone by state; `live` nodes are in DNS rotation",
            labels=["state"],
        )
        for state, count in Counter(node["state"] for node in dns["nodes"]).items():
            nodes.add_metric([state], count)
        yield nodes

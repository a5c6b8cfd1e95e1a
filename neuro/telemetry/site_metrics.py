"""The engine's counters per site, and Prometheus metrics for them and for the DNS server.

The number of site labels is bounded, because each adds event loop time to every scrape.
"""

from __future__ import annotations

import struct
from collections import Counter
from operator import sub
from typing import TYPE_CHECKING, Final, NamedTuple

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry.metric_families import counter, gauge, histogram, labeled_counter

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.status import Dns

    Counts = Sequence[int]
    """nc_site_counts of zig/include/neurocache.h."""

_ROW: Final = struct.Struct("=16Q")
REQUESTS, BYTES, HITS, LOOKUPS, STATUS_2XX, TIME_SUM_US, TIMES = 0, 1, 2, 3, 4, 8, 9
TIME_BOUNDS_S: Final = tuple(4**index / 1_000 for index in range(6))
SITES_MAX: Final = 100
"""Number of sites with their own label. The rest are combined."""
OTHER: Final = "(other)"
_COUNTERS: Final = (
    (REQUESTS, "site_requests", "Completed responses of the site"),
    (BYTES, "site_body_bytes", "Response body bytes of the site"),
    (
        LOOKUPS,
        "site_lookups",
        "Responses of the site to requests that could have been served from the cache",
    ),
    (
        HITS,
        "site_hits",
        "Responses of the site served from the cache without waiting for an origin",
    ),
)


class SiteCounts(NamedTuple):
    """A snapshot of the engine's cumulative per-site counters."""

    rows: Mapping[str, int]
    """Row index by the name of every site since startup. The empty name is for all other traffic.
    """
    titles: Collection[str]
    """Names of the active sites."""
    data: bytes

    def read(self, row: int) -> Counts:
        """Decode the counters of the site in row `row`."""
        return _ROW.unpack_from(self.data, row * _ROW.size)

    def since(self, before: bytes) -> dict[str, Counts]:
        """Return the increments of each site that has any since an earlier snapshot's `data`."""
        before, size = before.ljust(len(self.data), b"\0"), _ROW.size
        return {
            title: tuple(map(sub, self.read(row), _ROW.unpack_from(before, row * size)))
            for title, row in self.rows.items()
            if self.data[row * size : (row + 1) * size] != before[row * size : (row + 1) * size]
        }


def add_counts(rows: Iterable[Counts]) -> Counts:
    """Sum rows of traffic counters element by element."""
    return tuple(map(sum, zip(_ROW.unpack(bytes(_ROW.size)), *rows, strict=True)))


class SiteCollector(Collector):
    """Prometheus collector for this node's requests, bytes, hits and response times per site."""

    def __init__(self, read: Callable[[], SiteCounts]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yield the per-site metrics from one snapshot of the engine's counters."""
        found = self._read()
        named = {title: row for title, row in found.rows.items() if 0 < row <= SITES_MAX}
        sites = {title: found.read(row) for title, row in named.items() if title in found.titles}
        others = (0, *range(SITES_MAX + 1, len(found.rows)))
        sites[OTHER] = add_counts(map(found.read, others))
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
                responses.add_metric([site, f"{2 + index}xx"], row[STATUS_2XX + index])
        yield responses
        yield histogram(
            "site_duration_seconds",
            "Time from receiving the request headers to passing the last response byte "
            "to the kernel, by site",
            [
                (
                    (site,),
                    TIME_BOUNDS_S,
                    row[TIMES:],
                    row[TIME_SUM_US] / 1e6,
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

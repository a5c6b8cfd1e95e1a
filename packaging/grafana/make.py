"""Generates the Grafana dashboard: `make generate` writes neurocache.json.

A test fails if the file is out of date or a panel uses a metric that nodes do not export.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final, NamedTuple

FILE: Final = Path(__file__).with_name("neurocache.json")
COLUMNS: Final = 3
WIDTH: Final = 24 // COLUMNS
HEIGHT: Final = 7
_NODE: Final = 'instance=~"$node"'


class Panel(NamedTuple):
    """A dashboard panel: its title, and the legend and PromQL expression of each series."""

    title: str
    unit: str
    series: dict[str, str]


def gauge(metric: str, labels: str = "") -> str:
    """Return the PromQL selector for a metric on the selected nodes."""
    return f"neurocache_{metric}{{{_NODE}{labels}}}"


def rate(metric: str, labels: str = "", by: str = "instance") -> str:
    """Return PromQL for a counter's per-second rate, grouped by the label `by`."""
    return f"sum by ({by}) (rate({gauge(metric, labels)}[$__rate_interval]))"


def quantile(share: float, metric: str) -> str:
    """Return PromQL for a histogram quantile (`share`, 0 to 1) over all selected nodes."""
    return f"histogram_quantile({share}, {rate(f'{metric}_bucket', by='le')})"


def nodes(expression: str) -> dict[str, str]:
    """Return a series definition that shows `expression` once per node."""
    return {"{{instance}}": expression}


def sites(expression: str) -> dict[str, str]:
    """Return a series definition that shows `expression` once per site."""
    return {"{{site}}": expression}


_HITS: Final = rate("requests_total", ',cache=~"hit|stale|prefetched"', "job")
_LOOKUPS: Final = rate("requests_total", ',cache!~"bypass|error|object_api"', "job")
_TIMES: Final = {
    f"p{round(100 * share)}": quantile(share, "request_duration_seconds")
    for share in (0.5, 0.95, 0.99)
}
_CPU: Final = f'rate(process_cpu_seconds_total{{{_NODE},job="neurocache"}}[$__rate_interval])'
_FAILURES: Final = rate("origin_errors_total", by="origin, code")
_VIEWS: Final = rate("site_page_views_total", by="site")

ROWS: Final[dict[str, tuple[Panel, ...]]] = {
    "Page views": (
        Panel(
            "Page views without a wait",
            "percentunit",
            sites(f"{rate('site_page_views_without_wait_total', by='site')} / {_VIEWS}"),
        ),
        Panel(
            "Outdated views, estimated",
            "percentunit",
            sites(f"{rate('site_page_views_outdated_total', by='site')} / {_VIEWS}"),
        ),
        Panel("Background checks/s", "reqps", sites(rate("site_checks_total", by="site"))),
        Panel(
            "Origin time of checks, as a share of one worker",
            "percentunit",
            sites(rate("site_checks_origin_seconds_total", by="site")),
        ),
        Panel(
            "Known pages that are cached",
            "percentunit",
            sites(
                f"sum by (site) ({gauge('site_checks_cached_pages')})"
                f" / sum by (site) ({gauge('site_checks_pages')})"
            ),
        ),
    ),
    "Requests": (
        Panel(
            "Requests/s",
            "reqps",
            {
                **nodes(rate("requests_total")),
                "all nodes, including prefetches": rate("http_requests_total", by="job"),
            },
        ),
        Panel(
            "Requests by cache status", "reqps", {"{{cache}}": rate("requests_total", by="cache")}
        ),
        Panel("Hit ratio", "percentunit", {"requests": f"{_HITS} / {_LOOKUPS}"}),
        Panel("Response time", "s", _TIMES),
        Panel("5xx responses", "reqps", nodes(rate("responses_total", ',status_class="5xx"'))),
        Panel("Bandwidth to clients", "Bps", nodes(rate("sent_bytes_total"))),
    ),
    "Origins": (
        Panel(
            "Origin requests/s",
            "reqps",
            {
                "{{origin}}": rate("origin_requests_total", by="origin"),
                "{{origin}}, background": rate("origin_background_requests_total", by="origin"),
            },
        ),
        Panel("Origin errors", "reqps", {"{{origin}} {{code}}": _FAILURES}),
        Panel(
            "Origin time to first byte", "s", {"p95": quantile(0.95, "origin_first_byte_seconds")}
        ),
    ),
    "Resources": (
        Panel("Cached objects", "short", nodes(gauge("cache_objects", ',state="live"'))),
        Panel("Evictions/s", "ops", nodes(rate("evictions_total"))),
        Panel("Client connections", "short", nodes(gauge("connections_open"))),
        Panel("CPU", "percentunit", nodes(_CPU)),
        Panel("Event loop lag", "s", {"p99": quantile(0.99, "event_loop_lag_seconds")}),
        Panel("Cached bytes", "bytes", nodes(gauge("cache_bytes"))),
        Panel("Cache memory in use", "bytes", nodes(gauge("cache_memory_bytes"))),
        Panel("Disk reads", "Bps", nodes(rate("cache_disk_read_bytes_total"))),
    ),
    "KV store": (
        Panel("Leader ID reported by each node", "none", nodes(gauge("store_leader"))),
        Panel(
            "Replication lag (entries)",
            "short",
            {"node {{peer}}": f"max by (peer) ({gauge('store_peer_lag_entries')})"},
        ),
        Panel("WAL fsync", "s", {"p99": quantile(0.99, "store_sync_duration_seconds")}),
    ),
}


def make_dashboard() -> dict[str, Any]:
    """Build the dashboard's JSON model for import into Grafana."""
    panels: list[dict[str, Any]] = []
    top = 0
    for title, row in ROWS.items():
        panels.append({"type": "row", "title": title, "gridPos": _position(0, top, 24, 1)})
        top += 1
        for index, panel in enumerate(row):
            left, down = index % COLUMNS * WIDTH, index // COLUMNS * HEIGHT
            panels.append(_make_panel(panel, _position(left, top + down, WIDTH, HEIGHT)))
        top += -(-len(row) // COLUMNS) * HEIGHT
    return {
        "title": "NeuroCache",
        "uid": "neurocache",
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": [_SOURCE_CHOICE, _NODE_CHOICE]},
        "panels": [{"id": number, **panel} for number, panel in enumerate(panels, 1)],
    }


_SOURCE: Final = {"type": "prometheus", "uid": "${source}"}
_SOURCE_CHOICE: Final = {
    "name": "source",
    "label": "Data source",
    "type": "datasource",
    "query": "prometheus",
}
_NODE_CHOICE: Final = {
    "name": "node",
    "label": "Node",
    "type": "query",
    "datasource": _SOURCE,
    "query": "label_values(neurocache_build_info, instance)",
    "includeAll": True,
    "multi": True,
    "refresh": 2,
}


def _position(x: int, y: int, width: int, height: int) -> dict[str, int]:
    return {"x": x, "y": y, "w": width, "h": height}


def _make_panel(panel: Panel, position: dict[str, int]) -> dict[str, Any]:
    return {
        "type": "timeseries",
        "title": panel.title,
        "datasource": _SOURCE,
        "gridPos": position,
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "targets": [
            {"refId": chr(65 + index), "legendFormat": legend, "expr": expression}
            for index, (legend, expression) in enumerate(panel.series.items())
        ],
    }


def render() -> str:
    """Return the contents of neurocache.json."""
    return json.dumps(make_dashboard(), indent=1) + "\n"

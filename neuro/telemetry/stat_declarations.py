"""Declare a statistic once for the admin API, its OpenAPI schema and Prometheus.

A statistic is a field of a `TypedDict` that describes a JSON document:

    shed: Annotated[int, "Requests rejected with 503", Counter("requests_shed")]

The field gives the JSON key and type, the optional string describes it in the OpenAPI schema, and
the `Counter` or `Gauge` exports it as a metric. `export_stats` reads these declarations.
Statistics that are not in any JSON document are listed in their collector instead.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast, get_type_hints

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from prometheus_client.metrics_core import Metric


_Schema = TypeVar("_Schema")


@dataclass(frozen=True)
class _Export:
    """The Prometheus metric of one field.

    Attributes:
        name: Metric name without the `neurocache_` prefix and a counter's `_total` suffix.
        help: Help text. Defaults to the description of the field.
        key: Key of the value in the raw statistics. Defaults to the name of the field.
    """

    family: ClassVar[type[CounterMetricFamily | GaugeMetricFamily]]
    name: str
    help: str = ""
    key: str = ""


class Counter(_Export):
    """An annotation that exports a field as a Prometheus counter."""

    family = CounterMetricFamily


class Gauge(_Export):
    """An annotation that exports a field as a Prometheus gauge."""

    family = GaugeMetricFamily


def copy_stats(schema: type[_Schema], stats: Mapping[str, object]) -> _Schema:
    """Select the fields of the `TypedDict` `schema` from counters that are keyed by name."""
    return schema(**{field: stats[field] for field in schema.__annotations__})


def add_stats(first: _Schema, second: _Schema) -> _Schema:
    """Add two sets of counters field by field. Strings are taken from `first`."""
    return cast("_Schema", _add(first, second))


def read_counter(stats: Mapping[str, object], key: str) -> int:
    """Return an integer field of a `TypedDict` by a key that is not a literal."""
    return cast("int", stats[key])


def export_stats(schema: type, stats: Mapping[str, Any]) -> Iterator[Metric]:
    """Yield an unlabeled metric for each exported field of `schema` whose value is not None."""
    for export in _read_exports(schema).values():
        if (value := stats[export.key]) is not None:
            yield export.family(f"neurocache_{export.name}", export.help, value=float(value))


def export_labeled_stats(
    schema: type, label: str, rows: Mapping[str, Mapping[str, Any]]
) -> Iterator[Metric]:
    """Yield a metric for each exported field of `schema`, with one series per row.

    Args:
        schema: The `TypedDict` that describes one row.
        label: Name of the label that distinguishes the rows.
        rows: Raw statistics by label value. A value of None produces no series.
    """
    for export in _read_exports(schema).values():
        family = export.family(f"neurocache_{export.name}", export.help, labels=[label])
        for label_value, stats in rows.items():
            if (value := stats[export.key]) is not None:
                family.add_metric([label_value], value)
        yield family


def _add(first: Any, second: Any) -> Any:
    if isinstance(first, dict):
        return {name: _add(first.get(name, 0), second.get(name, 0)) for name in first | second}
    if isinstance(first, list):
        return [one + other for one, other in zip(first, second, strict=True)]
    return first if isinstance(first, str) else first + second


@cache
def _read_exports(schema: type) -> dict[str, _Export]:
    """Return the metric annotations of `schema` by field name, with their defaults filled in."""
    exports = {}
    for field, hint in get_type_hints(schema, include_extras=True).items():
        metadata = getattr(hint, "__metadata__", ())
        description = next((item for item in metadata if isinstance(item, str)), "")
        for item in metadata:
            if isinstance(item, _Export):
                exports[field] = replace(item, help=item.help or description, key=item.key or field)
    return exports

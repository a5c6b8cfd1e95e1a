"""Declare a statistic once for the admin API, its OpenAPI schema and Prometheus.

A statistic is a field of a `TypedDict`, which is called its schema:

    shed: Annotated[int, "Requests rejected with 503", Counter("requests_shed")]
    queries: Annotated[dict[str, int], Counter("dns_queries", "DNS queries", by="kind")]
    origins: Annotated[list[Origin], Nested(Origin, by="origin", key="url")]

The field gives the JSON key and type, the optional string describes it in the OpenAPI schema, and
the declarations export it. A field that is None or absent has no series. A metric that is not in
the admin API is declared in the same way, on a schema that no route returns.

Label values must come from fixed lists or the configuration, never from clients.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Self, cast

Stats = tuple[type, Mapping[str, Any] | None]
"""A schema and its current values. None exports nothing."""
OTHER: Final = "(other)"
"""Label value of the series that combines the sites or origins beyond a limit."""


@dataclass(frozen=True, kw_only=True)
class Declaration:
    """An annotation that exports a field.

    Attributes:
        by: Name of a label. The value is then a mapping whose keys are the label's values. With a
            tuple of names, the keys are tuples too.
        read: Computes the value from the dictionary that has the field, in place of the field's.
        label_value: See `series`.
    """

    by: str | tuple[str, ...] = ()
    read: Callable[[Any], object] | None = None
    label_value: str = ""

    def series(self, label_value: str) -> Self:
        """Export the field under one value of the label `by`. Other fields provide the others."""
        return replace(self, label_value=label_value)


@dataclass(frozen=True)
class Metric(Declaration):
    """A Prometheus metric.

    Attributes:
        name: Metric name without the `neurocache_` prefix and a counter's `_total` suffix.
        help: Help text. Defaults to the description of the field.
    """

    name: str
    help: str = ""


class Counter(Metric):
    """A value that only increases."""


class Gauge(Metric):
    """A value that can increase and decrease."""


@dataclass(frozen=True, kw_only=True)
class Histogram(Metric):
    """Counts of durations per bucket. For a field `NAME`, the field `NAME_sum_us` has their sum.

    Attributes:
        bounds_s: Upper bounds of all buckets except the last. By default, the bound of bucket `i`
            is 2^i microseconds.
    """

    bounds_s: Sequence[float] = ()


@dataclass(frozen=True)
class Nested(Declaration):
    """The metrics of another schema, which all get the label `by`.

    Attributes:
        schema: The type of the value or, with `by`, of each of its items.
        key: If the value is a list, the field of each item that has the label's value.
    """

    schema: type
    key: str = ""


def encode_state(current: str, states: Iterable[str]) -> dict[str, bool]:
    """Return the series of a gauge that is 1 for the current state and 0 for the others."""
    return {state: state == current for state in states}


def copy_stats[Schema](schema: type[Schema], stats: Mapping[str, object]) -> Schema:
    """Select the fields of the `TypedDict` `schema` from counters that are keyed by name."""
    return schema(**{field: stats[field] for field in schema.__annotations__})


def add_stats[Schema](first: Schema, second: Schema) -> Schema:
    """Add two sets of counters field by field. Strings are taken from `first`."""
    return cast("Schema", _add(first, second))


def read_counter(stats: Mapping[str, object], key: str) -> int:
    """Return an integer field of a `TypedDict` by a key that is not a literal."""
    return cast("int", stats[key])


def _add(first: Any, second: Any) -> Any:
    if isinstance(first, dict):
        return {name: _add(first.get(name, 0), second.get(name, 0)) for name in first | second}
    if isinstance(first, list):
        return [one + other for one, other in zip(first, second, strict=True)]
    return first if isinstance(first, str) else first + second

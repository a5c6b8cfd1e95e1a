"""The Prometheus collector, which exports the metrics that schemas declare.

The components keep plain counters, which are read at scrape time, so metrics add no cost to a
request. `neuro.telemetry.stat_declarations` describes how to declare a metric.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from itertools import accumulate
from typing import TYPE_CHECKING, Any, NamedTuple, NotRequired, get_args, get_origin, get_type_hints

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector

from neuro.telemetry.stat_declarations import Counter, Histogram, Metric, Nested

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from neuro.telemetry.stat_declarations import Stats

    _Series = tuple[dict[str, str], Any]
    """Labels and their value, which is a dictionary for a schema."""

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_US_PER_S = 1_000_000


class NodeMetrics(Collector):
    """The metrics of one node. `read` is called at each scrape."""

    def __init__(self, read: Callable[[], Iterable[Stats]]) -> None:
        self._read = read
        self._process = ProcessCollector(registry=None)

    def collect(self) -> list[Family]:
        """Return the declared metrics, followed by the standard `process_*` metrics."""
        families: dict[str, Family] = {}
        for schema, stats in self._read():
            if stats is not None:
                _export(families, schema, [({}, stats)])
        return [*families.values(), *self._process.collect()]

    def render(self) -> bytes:
        """Render all metrics in the Prometheus text format, for `/metrics`."""
        return generate_latest(self)


class _Field(NamedTuple):
    """One declaration on a field of a schema."""

    name: str
    is_optional: bool
    declaration: Metric | Nested

    def read(self, stats: Mapping[str, Any]) -> Any:
        """Return the value to export, or None. That of a histogram is its counts and their sum."""
        if self.is_optional and self.name not in stats:
            return None
        value = self.declaration.read(stats) if self.declaration.read else stats[self.name]
        if isinstance(self.declaration, Histogram):
            return value, stats[f"{self.name}_sum_us"]
        return value


@cache
def _list_fields(schema: type) -> list[_Field]:
    fields = []
    for name, hint in get_type_hints(schema, include_extras=True).items():
        is_optional = get_origin(hint) is NotRequired
        metadata = getattr(get_args(hint)[0] if is_optional else hint, "__metadata__", ())
        for item in metadata:
            if isinstance(item, Metric) and not item.help:
                (description,) = (each for each in metadata if isinstance(each, str))
                item = replace(item, help=description)
            if isinstance(item, Metric | Nested):
                fields.append(_Field(name, is_optional, item))
    return fields


def _export(families: dict[str, Family], schema: type, rows: Sequence[_Series]) -> None:
    """Add the metrics of `schema` to `families`, with the series of each row."""
    for field in _list_fields(schema):
        declaration = field.declaration
        values = [(labels, field.read(stats)) for labels, stats in rows]
        # A metric with labels is listed even if it has no series.
        if values == [({}, None)]:
            continue
        series = [each for labels, value in values for each in _split(declaration, labels, value)]
        if isinstance(declaration, Nested):
            _export(families, declaration.schema, series)
        else:
            _add_samples(families, declaration, series)


def _split(declaration: Metric | Nested, labels: dict[str, str], value: Any) -> Iterator[_Series]:
    """Yield one series for each value of the declaration's own labels."""
    by = declaration.by
    if value is None:
        return
    if not by:
        yield labels, value
        return
    if declaration.label_value:
        value = {declaration.label_value: value}
    elif isinstance(declaration, Nested) and declaration.key:
        value = {item[declaration.key]: item for item in value}
    for key, item in value.items():
        own = {by: str(key)} if isinstance(by, str) else dict(zip(by, map(str, key), strict=True))
        yield labels | own, item


def _add_samples(families: dict[str, Family], metric: Metric, series: Iterable[_Series]) -> None:
    name = f"neurocache_{metric.name}"
    if name not in families:
        families[name] = Family(name, metric.help, type(metric).__name__.lower())
    add = families[name].add_sample
    for labels, value in series:
        if isinstance(metric, Histogram):
            counts, sum_us = value
            bounds_s = metric.bounds_s or [2**index / _US_PER_S for index in range(len(counts) - 1)]
            for bound, count in zip((*bounds_s, "+Inf"), accumulate(counts), strict=True):
                add(f"{name}_bucket", labels | {"le": str(bound)}, count)
            add(f"{name}_count", labels, sum(counts))
            add(f"{name}_sum", labels, sum_us / _US_PER_S)
        else:
            add(f"{name}_total" if isinstance(metric, Counter) else name, labels, value)

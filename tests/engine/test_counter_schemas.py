"""The counter schemas match what the compiled modules return, which mypy cannot check."""

from pydantic import TypeAdapter

from neuro.telemetry.schemas.counters import EdgeStats, OriginStats, RecoveryStats, SlabStats
from tests.support.edge import Edge


async def test_counters_have_exactly_the_declared_fields(edge: Edge) -> None:
    (origin,) = edge.service.upstream_stats().values()
    for schema, stats in (
        (EdgeStats, edge.service.stats()),
        (OriginStats, origin),
        (SlabStats, edge.slab.stats()),
        (RecoveryStats, edge.slab.recovery()),
    ):
        assert TypeAdapter(schema).validate_python(stats, strict=True) == stats

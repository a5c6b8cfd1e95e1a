"""The counter schemas match what the compiled modules return, which mypy cannot check."""

from pydantic import TypeAdapter

from neuro.telemetry.schemas.counters import EdgeStats, OriginStats, RecoveryStats, SlabStats
from tests.support.edge import Edge, poll_until
from tests.support.scripted_origin import ScriptedOrigin


async def test_counters_have_exactly_the_declared_fields(edge: Edge) -> None:
    (origin,) = edge.service.upstream_stats().values()
    for schema, stats in (
        (EdgeStats, edge.service.stats()),
        (OriginStats, origin),
        (SlabStats, edge.slab.stats()),
        (RecoveryStats, edge.slab.recovery()),
    ):
        assert TypeAdapter(schema).validate_python(stats, strict=True) == stats


async def test_only_origins_in_use_are_sampled(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.default = lambda request: request.respond(b"page")
    activity = edge.service.upstreams.activity
    for count in (1, 2):
        await poll_until(lambda: not activity.end_period()[1])
        await edge.get(b"/%d" % count)
        urls = set(edge.service.upstream_stats())
        totals, active = activity.end_period()
        assert (totals["responses"], active) == (count, urls)

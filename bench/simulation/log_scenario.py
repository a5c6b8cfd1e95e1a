"""Conversion of access logs into the input of a simulation."""

from __future__ import annotations

from typing import TYPE_CHECKING

from bench.simulation.change_inference import infer_changes
from bench.simulation.log_clients import LogClients, looks_like_html
from bench.simulation.prediction_annotated_trace import HORIZONS_S, Access, annotate
from bench.simulation.scenario_simulation import Conditions, Scenario
from bench.simulation.simulated_checks import Edit
from neuro.engine.cache.change_rates import PAGE

if TYPE_CHECKING:
    from collections.abc import Sequence


def make_scenario(
    accesses: Sequence[Access],
    clients: LogClients,
    page_ttl_s: float,
    asset_ttl_s: float,
    one_in: int,
) -> Scenario:
    """Build a scenario with inferred content changes and a staleness budget of 1 in `one_in`."""
    edits_s = sorted(at_s for at_s in clients.edits_s if at_s > accesses[0].at_s)
    changed, sizes = infer_changes(accesses, edits_s), dict[str, int]()
    for access in accesses:
        sizes[access.url] = max(sizes.get(access.url, 0), access.size_bytes)
    sized = [access._replace(size_bytes=sizes[access.url]) for access in accesses]
    (traffic,) = annotate(sized, (max(1, min(round(page_ttl_s), HORIZONS_S[-1])),)).values()
    people = clients.find_people()
    for index, access in enumerate(accesses):
        is_view = access.is_learned and access.client in people and looks_like_html(access.url)
        traffic.requests[index] = traffic.requests[index]._replace(
            is_bot=not access.is_learned, is_view=is_view, client=access.client
        )
    changes = [tuple(changed.get(item.url, ())) for item in traffic.objects]
    lifetimes_s = [page_ttl_s if item.kind == PAGE else asset_ttl_s for item in traffic.objects]
    return Scenario(
        "log", traffic, lifetimes_s, changes, {0: Conditions(one_in=one_in)}, [*map(Edit, edits_s)]
    )

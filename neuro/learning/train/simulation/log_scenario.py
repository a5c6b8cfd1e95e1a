"""Conversion of access logs into the input of a simulation."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.learning.sessions.access_log_parser import is_bot
from neuro.learning.sessions.object_reader import is_page
from neuro.learning.stale.change_history import PAGE
from neuro.learning.train.job_reporting import NotEnoughData
from neuro.learning.train.log_reader import read_logs
from neuro.learning.train.simulation.change_inference import infer_changes
from neuro.learning.train.simulation.log_clients import LogClients, looks_like_html
from neuro.learning.train.simulation.prediction_annotated_trace import HORIZONS_S, Access, annotate
from neuro.learning.train.simulation.scenario_simulation import Conditions, Scenario
from neuro.learning.train.simulation.simulated_checks import Edit

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from neuro.learning.sessions.access_log_parser import AccessRecord
    from neuro.learning.train.job_reporting import ProgressReporter

REQUESTS_MAX: Final = 200_000
"""Only the latest requests of longer logs are used."""
REQUESTS_MIN: Final = 3_000


def read_accesses(
    logs: Sequence[Path], progress: ProgressReporter
) -> tuple[list[Access], LogClients, dict[str, int]]:
    """Return the latest successful GET requests in time order, the clients and the line counts.

    Raises:
        NotEnoughData: There are fewer than `REQUESTS_MIN`.
    """
    accesses: list[Access] = []
    clients = LogClients()

    def keep_latest() -> None:
        accesses.sort(key=lambda access: access.at_s)
        del accesses[:-REQUESTS_MAX]

    def consume(records: list[AccessRecord]) -> None:
        for each in records:
            clients.record(each)
            if each.method == "GET" and each.status in (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED):
                size_bytes = each.size_bytes * (each.status == HTTPStatus.OK)
                url, is_learned = each.host + each.url, not is_bot(each.agent)
                accesses.append(
                    Access(
                        each.time_s, each.client, url, size_bytes, is_page(url.encode()), is_learned
                    )
                )
        if len(accesses) >= 2 * REQUESTS_MAX:
            keep_latest()

    counts = read_logs(logs, consume, progress)
    keep_latest()
    if len(accesses) < REQUESTS_MIN:
        raise NotEnoughData(
            f"not enough data: {len(accesses)} requests in {counts['lines']} log lines "
            f"({counts['bad_lines']} unparsable), and at least {REQUESTS_MIN} are required"
        )
    return accesses, clients, counts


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

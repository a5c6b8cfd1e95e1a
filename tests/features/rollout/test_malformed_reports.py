"""A malformed report is ignored, and the other nodes' reports are used."""

from __future__ import annotations

from dataclasses import asdict, astuple
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from neuro.cluster.coordination.call_codec import MessageInvalid, decode
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.features.dns.feature import parse_report
from neuro.features.dns.zone import node_health
from neuro.features.rollout.report_exchange import ReportExchange
from neuro.features.rollout.state_machine import (
    Counts,
    Report,
    SiteCanaryCounts,
    SiteResponseCounts,
)

VALID = Report(
    revision=1,
    replay=(("hit", "text", 1, 2, "/"),),
    before=Counts(5, 1),
    samples=(SiteCanaryCounts("a", SiteResponseCounts(3, 2, 1), SiteResponseCounts()),),
)


async def read_reports(data: bytes) -> dict[int, Report]:
    replies = {1: msgpack.packb(asdict(VALID)), 2: data}

    async def call(node: int, procedure: Procedure[int, Report], _request: int) -> object:
        try:
            return decode(procedure.reply_type, replies[node])
        except MessageInvalid as error:
            raise CallFailed(error.message) from error

    plane: Any = SimpleNamespace(list_leases=lambda: replies, calls=SimpleNamespace(call=call))
    return await ReportExchange(plane, 3).collect()


@pytest.mark.parametrize(
    "report",
    [
        7,
        {"revision": "1"},
        {"candidate_error": 1},
        {"before": [1, "2"]},
        {"before": [-1, 0]},
        {"replay": [["hit", "text", "1", 2, "/"]]},
        {"samples": 0},
        {"samples": [["a", [1, 1, None], [0, 0, 0]]]},
    ],
    ids=str,
)
async def test_malformed_rollout_report_is_ignored(report: object) -> None:
    assert await read_reports(msgpack.packb(report)) == {1: VALID}


async def test_rollout_report_with_a_bad_encoding_is_ignored() -> None:
    assert await read_reports(b"\xc1") == {1: VALID}


async def test_rollout_report_of_another_version_is_read() -> None:
    assert (await read_reports(msgpack.packb({"revision": 3, "new": 1})))[2] == Report(revision=3)


@pytest.mark.parametrize(
    "report",
    [7, [], [[1, "", ["nowhere"]], 80], [[1, "", []], 1 << 16], [[1, "", []], 80, True, 5]],
    ids=str,
)
def test_malformed_dns_report_is_ignored(report: object) -> None:
    assert parse_report(msgpack.packb(report)) is None


def test_dns_report_of_a_later_version_is_read() -> None:
    report = node_health.Report(
        node_health.Host(1, "eu", ("192.0.2.1", "::1")), 80, True, (2,), (3,), 9
    )
    assert parse_report(msgpack.packb([*astuple(report), "new"])) == report

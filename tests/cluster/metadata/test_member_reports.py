"""Encoding of the members' reports and records."""

from __future__ import annotations

import pytest

from neuro.cluster.coordination.call_codec import MessageInvalid, decode, encode
from neuro.cluster.metadata.member_reports import MemberRecord, MemberRecords, MemberReport
from neuro.cluster.metadata.system_table import ANY_REVISION, SystemValues


def test_report_survives_its_encoding() -> None:
    report = MemberReport(3, "1.0", reasons=("a", "b"), has_no_origin=True, behind=(2,))
    assert decode(MemberReport, encode(report)) == report


def test_fields_of_a_newer_build_are_ignored() -> None:
    assert decode(MemberReport, encode({"epoch": 3, "new": [1]})) == MemberReport(3)
    assert MemberRecord.from_bytes(b'{"version":"1","new":[1]}') == MemberRecord("1")


@pytest.mark.parametrize(
    "value", [[], {"epoch": True}, {"epoch": [1]}, {"reasons": "a"}, {"behind": ["2"]}]
)
def test_malformed_report_is_rejected(value: object) -> None:
    with pytest.raises(MessageInvalid):
        decode(MemberReport, encode(value))


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b'{"down_since_s":true}', b'{"region":[]}'])
def test_malformed_record_is_none(data: bytes) -> None:
    assert MemberRecord.from_bytes(data) is None


def test_invalid_records_are_skipped_and_only_a_change_is_decoded() -> None:
    table, records = SystemValues(), MemberRecords()
    for name, value in (("member/1", b"{}"), ("member/2", b"{"), ("member/x", b"{}")):
        table.put(1, name, value, 0)
    first = records.read(table)
    assert first == {1: MemberRecord()}
    table.put(2, "dns/a", b"1", 0)
    assert records.read(table) is first
    table.put(3, "member/1", b"", ANY_REVISION)
    assert records.read(table) == {}

"""Which differences between the headers of two checks count as a change."""

from __future__ import annotations

import pytest

from neuro.features.freshness.comparison.header_changes import HeaderChanges, HeaderFinding

POLICY = {b"content-security-policy": b"default-src 'self'"}


def check(
    changes: HeaderChanges, at_s: float, headers: dict[bytes, bytes], page: int = 1
) -> HeaderFinding:
    return changes.record_check("site", page, headers, at_s, at_s)


@pytest.mark.parametrize("new", [{}, POLICY | {b"x-a": b"1"}, dict.fromkeys(POLICY, b"other")])
def test_removed_added_or_edited_header_is_a_change_each_time(new: dict[bytes, bytes]) -> None:
    changes = HeaderChanges()
    steps = {0: POLICY, 100: POLICY, 102: new, 103: new, 200: POLICY}
    found = [check(changes, at_s, headers).is_changed for at_s, headers in steps.items()]
    assert found == [False, False, True, False, True]


def test_header_that_differs_in_the_first_two_renderings_is_never_a_change() -> None:
    changes = HeaderChanges()
    for at_s in (0, 1, 100):
        assert not check(changes, at_s, {b"x-job": b"%d" % at_s}).is_changed


def test_header_that_differs_again_at_once_is_ignored_on_all_pages() -> None:
    changes = HeaderChanges()
    for page in (1, 2):
        check(changes, 0, {b"x-job": b"0"}, page)
    assert check(changes, 100, {b"x-job": b"1"}).needs_second_check
    ignored = HeaderFinding(has_ignored_difference=True)
    assert check(changes, 101, {b"x-job": b"2"}) == ignored
    assert check(changes, 200, {b"x-job": b"3"}, page=2) == ignored
    assert check(changes, 300, {b"x-job": b"4"} | POLICY).is_changed

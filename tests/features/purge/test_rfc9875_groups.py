"""Cache groups (RFC 9875), one test per requirement. See test_standards.py for engine tests."""

from __future__ import annotations

import pytest

from neuro.engine.http.headers import Headers
from tests.engine.http.caching_rules import GROUPS_MAX, find_invalidation, parse_groups
from tests.support.edge import Edge
from tests.support.scripted_origin import ScriptedOrigin


def fields(*values: str, name: str = "Cache-Groups") -> Headers:
    return Headers((name.encode(), value.encode()) for value in values)


def test_2_the_value_is_a_list_of_strings_over_all_lines() -> None:
    assert parse_groups(fields('"a", "b c"', '"d"')) == (b"a", b"b c", b"d")


@pytest.mark.parametrize("value", ["a", "1", ":YQ==:", "?1", '("a" "b")'])
def test_2_members_that_are_no_string_are_ignored(value: str) -> None:
    assert parse_groups(fields(f'{value}, "kept"')) == (b"kept",)


@pytest.mark.parametrize("value", ['"a', '"a",', '"a" "b"', '"a", &'])
def test_2_a_header_that_does_not_parse_counts_as_absent(value: str) -> None:
    assert parse_groups(fields(value)) == ()


def test_2_unknown_parameters_are_ignored() -> None:
    assert parse_groups(fields('"a";x=1;y')) == (b"a",)


def test_2_names_are_compared_by_case() -> None:
    assert parse_groups(fields('"a", "A", "a"')) == (b"a", b"A")


def test_2_thirty_two_groups_of_thirty_two_characters_are_supported() -> None:
    names = [f"{number:032}" for number in range(32)]
    value = ", ".join(f'"{name}"' for name in names)
    assert parse_groups(fields(value)) == tuple(name.encode() for name in names)


def test_2_what_is_beyond_the_limits_is_left_out() -> None:
    value = ", ".join(f'"{number}"' for number in range(GROUPS_MAX + 9))
    assert len(parse_groups(fields(value))) == GROUPS_MAX
    assert parse_groups(fields('"' + "x" * 500 + '", "ok"')) == (b"ok",)


async def test_2_1_groups_belong_to_one_origin(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"1", b"Cache-Control: max-age=600", b'Cache-Groups: "g"')
    origin.gives(b"/change", b"", b'Cache-Group-Invalidation: "g"')
    await edge.get(b"/a")
    await edge.request(b"POST", b"http://site.test:81/change", body=b"x")
    assert origin.counts[b"/change"] == 1
    assert b"; hit" in (await edge.get(b"/a")).cache_status
    await edge.request(b"POST", b"/change", body=b"x")
    assert b"; hit" not in (await edge.get(b"/a")).cache_status


@pytest.mark.parametrize("method", [b"GET", b"HEAD", b"OPTIONS", b"TRACE"])
def test_3_the_header_is_ignored_on_responses_to_safe_methods(method: bytes) -> None:
    response = fields('"g"', name="Cache-Group-Invalidation")
    assert find_invalidation(method, b"http://h/", Headers(), 200, response).groups == ()


@pytest.mark.parametrize(("status", "expected"), [(200, (b"g",)), (303, (b"g",)), (404, ())])
def test_3_an_unsafe_method_that_succeeded_invalidates(
    status: int, expected: tuple[bytes, ...]
) -> None:
    response = fields('"g"', name="Cache-Group-Invalidation")
    assert find_invalidation(b"POST", b"http://h/", Headers(), status, response).groups == expected

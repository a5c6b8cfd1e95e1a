"""Targeted cache control (RFC 9213 and the Edge Architecture note), one test per requirement."""

from __future__ import annotations

import pytest

from neuro.abi import calls
from neuro.abi.records import HeaderOptions
from neuro.edge.sites.rule_table import Decision, RuleTable
from neuro.engine.http.caching import response_directives
from neuro.engine.http.headers import Headers
from tests.engine.http.caching_rules import Freshness, compute_freshness, evaluate_storability

NOW_S = 1_700_000_000


def make(*lines: tuple[str, str]) -> Headers:
    return Headers((name.encode(), value.encode()) for name, value in lines)


def fresh(*lines: tuple[str, str]) -> Freshness:
    return compute_freshness(make(*lines), NOW_S)


def is_storable(*lines: tuple[str, str]) -> bool:
    return evaluate_storability(b"GET", Headers(), 200, make(*lines)).storable


def test_2_1_the_value_is_a_dictionary_structured_field() -> None:
    directives = response_directives(make(("CDN-Cache-Control", "max-age=60, private")))
    assert (directives.seconds(b"max-age"), b"private" in directives) == (60, True)


@pytest.mark.parametrize(
    "value", ["max-age=60,", "max-age =60", "max-age=60, &&&", "max-age=60 no-store", ""]
)
def test_2_1_a_header_that_does_not_parse_is_ignored(value: str) -> None:
    found = fresh(("CDN-Cache-Control", value), ("Cache-Control", "max-age=5"))
    assert (found.lifetime_s, found.source) == (5, "max-age")


@pytest.mark.parametrize(
    "value", ['max-age="60"', "max-age=6.0", "max-age=?1", "max-age=-1", "max-age"]
)
def test_2_1_a_directive_with_a_value_of_the_wrong_type_is_ignored(value: str) -> None:
    lines = (("CDN-Cache-Control", value), ("Cache-Control", "max-age=5"))
    assert fresh(*lines).lifetime_s == 0


def test_2_1_parameters_and_unknown_directives_are_ignored() -> None:
    assert fresh(("CDN-Cache-Control", "max-age=60;x=1, foobar, baz=(1 2)")).lifetime_s == 60


def test_2_1_a_repeated_directive_keeps_its_last_value() -> None:
    assert fresh(("CDN-Cache-Control", "max-age=60, max-age=7")).lifetime_s == 7


def test_2_1_an_empty_header_is_no_header() -> None:
    assert fresh(("CDN-Cache-Control", " "), ("Cache-Control", "max-age=5")).lifetime_s == 5


def test_2_2_the_target_goes_before_cache_control_and_expires() -> None:
    lines = (
        ("CDN-Cache-Control", "max-age=60"),
        ("Cache-Control", "max-age=5, no-store"),
        ("Expires", "Thu, 01 Jan 1970 00:00:00 GMT"),
    )
    assert fresh(*lines).lifetime_s == 60
    assert is_storable(*lines)


def test_2_2_a_target_without_freshness_does_not_fall_back_to_expires() -> None:
    expires = ("Expires", "Fri, 01 Jan 2038 01:01:01 GMT")
    assert fresh(("CDN-Cache-Control", "public"), expires).lifetime_s == 0


@pytest.mark.parametrize("value", ["no-store", "private", "no-store=1"])
def test_2_2_what_the_target_forbids_is_forbidden(value: str) -> None:
    assert not is_storable(("CDN-Cache-Control", value), ("Cache-Control", "max-age=60"))


def test_3_the_first_target_of_the_list_that_is_there_wins() -> None:
    lines = (("Surrogate-Control", "max-age=7"), ("CDN-Cache-Control", "max-age=60"))
    assert fresh(*lines).lifetime_s == 60
    assert response_directives(make(*lines[:1])).source == b"surrogate-control"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("max-age=60", [(b"max-age", b"60")]),
        ("MaX-aGe=60", [(b"max-age", b"60")]),
        ("max-age=60;NeuroCache", [(b"max-age", b"60")]),
        ("max-age=60;neurocache, max-age=5", [(b"max-age", b"60")]),
        ("max-age=5, max-age=60;neurocache", [(b"max-age", b"60")]),
        ("max-age=60;other", None),
        ("max-age=5, max-age=60;other", [(b"max-age", b"5")]),
        ("max-age =60", None),
        ("max-age= 60", None),
        ('content="ESI/1.0"', None),
        ("foobar, max-age=60", [(b"max-age", b"60")]),
        ("no-store", [(b"no-store", None)]),
        ("no-store-remote, max-age=60", [(b"no-store", None), (b"max-age", b"60")]),
        ("no-store=x", [(b"no-store", None)]),
        (
            "max-age=60+30",
            [(b"max-age", b"60"), (b"stale-while-revalidate", b"30"), (b"stale-if-error", b"30")],
        ),
    ],
)
def test_edge_architecture_2_2_surrogate_control(
    value: str, expected: list[tuple[bytes, bytes | None]] | None
) -> None:
    directives = response_directives(make(("Surrogate-Control", value)))
    assert directives.source == (b"" if expected is None else b"surrogate-control")
    found = dict(directives.members)
    assert found == {name: int(argument or 0) for name, argument in expected or ()}


def test_edge_architecture_2_2_a_capability_is_added_to_the_operators() -> None:
    request = make(("Surrogate-Capability", 'abc="Surrogate/1.0"'))
    options = HeaderOptions(b"http://h/", b"192.0.2.1", is_cached=True, lacks_proxy_headers=False)
    decision = Decision(RuleTable([]))
    sent = Headers(calls.origin_headers(decision.evaluated, request, options))
    assert sent.get(b"surrogate-capability") == b'abc="Surrogate/1.0", NeuroCache="Surrogate/1.0"'

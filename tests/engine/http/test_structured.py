"""Header value grammars: Structured Fields and dates."""

from __future__ import annotations

from decimal import Decimal

import pytest

from neuro.engine.http.dates import format_date, parse_date_s
from tests.engine.http.structured_values import (
    Date,
    DisplayString,
    InnerList,
    Item,
    Token,
    parse_dictionary,
)

NOW_S = 1_700_000_000  # Tue, 14 Nov 2023
EXAMPLE_S = 784_111_777


def test_a_dictionary_with_every_kind_of_member() -> None:
    parsed = parse_dictionary(
        b'a=1, b;x, c=("q" t);y=?0 ,\td=:aGk=:, e=-1.5, f=?0, *g=tok/en:x, h=@-5, i=%"f%c3%bc"'
    )
    assert parsed is not None
    assert parsed["a"] == Item(1, {})
    assert parsed["b"] == Item(True, {"x": True})
    assert parsed["c"] == InnerList((Item("q", {}), Item(Token("t"), {})), {"y": False})
    assert parsed["d"] == Item(b"hi", {})
    assert parsed["e"] == Item(Decimal("-1.5"), {})
    assert parsed["f"] == Item(False, {})
    assert parsed["*g"] == Item(Token("tok/en:x"), {})
    assert parsed["h"] == Item(Date(-5), {})
    assert parsed["i"] == Item(DisplayString("fü"), {})


def test_a_repeated_key_keeps_its_last_value_and_place() -> None:
    assert list((parse_dictionary(b"a=1, b=2, a=3") or {}).items()) == [
        ("b", Item(2, {})),
        ("a", Item(3, {})),
    ]


def test_an_empty_dictionary_is_valid() -> None:
    assert parse_dictionary(b"") == {}
    assert parse_dictionary(b"  ") == {}


@pytest.mark.parametrize(
    "value",
    [
        b"A=1", b"a=", b"a=1,", b"a=1 b=2", b",a=1", b"a=1,,b=2", b"a = 1", b"a= 1", b"1=a", b"a=(1",
        b"a=(1,2)", b'a="x', b'a="\\x"', b'a="\xff"', b'a="\x01"', b"a=1234567890123456", b"a=1.", b"a=1.2345",
        b"a=1234567890123.1", b"a=--1", b"a=-", b"a=?2", b"a=:a:b", b"a=:*:", b"a=@1.5", b'a=%"%C3"', b'a=%"%ff"',
        b"a;=1", b"a;;b", b"\ta=1", b"a\x00",
    ],
)  # fmt: skip
def test_one_syntax_error_invalidates_the_whole_value(value: bytes) -> None:
    assert parse_dictionary(value) is None


# -- HTTP-date: three formats are parsed, and one is generated.


@pytest.mark.parametrize(
    "value",
    [
        b"Sun, 06 Nov 1994 08:49:37 GMT",
        b"Sunday, 06-Nov-94 08:49:37 GMT",
        b"Sun Nov  6 08:49:37 1994",
        b"SUN, 06 nov 1994 08:49:37 gMT",
    ],
)
def test_every_form_is_read_without_case(value: bytes) -> None:
    assert parse_date_s(value, NOW_S) == EXAMPLE_S


@pytest.mark.parametrize(
    "value",
    [
        b"", b"0", b"784111777", b"Sun, 06 Nov 94 08:49:37 GMT", b"Sun 06 Nov 1994 08:49:37 GMT",
        b"Sun, 06  Nov 1994 08:49:37 GMT", b"Sun, 06-Nov-1994 08:49:37 GMT",
        b"Sun, 06 Nov 1994 08.49.37 GMT", b"Sun, 06 Nov 1994 8:49:37 GMT",
        b"Sun, 06 Nov 1994 08:49:37 AEST", b"Sun, 06 Nov 1994 08:49:37", b"Sun, 31 Feb 1994 08:49:37 GMT",
        b"Sun, 06 Nov 1994 24:00:00 GMT", b"Sun, 06 Nov 1994 08:60:00 GMT", b"Sun, 06 Nov 1994 08:00:61 GMT",
        b"Sun, 06 Nov 0000 08:49:37 GMT", b"Foo, 06 Nov 1994 08:49:37 GMT", b"Sun, 06 Foo 1994 08:49:37 GMT",
        b"Sun, 06 Nov 1994 08:49:37 GMT ", b"Sun, 06 Nov 1994 08:49:37 GMT\xff", b"Sun Nov 6 08:49:37 1994",
        b"Sun, \xd9\xa0\xd9\xa6 Nov 1994 08:49:37 GMT", b"Sun, 06 Nov 1994 08:49:37 GMT" * 9,
        b"Sun, 06 Nov 1994 08:49:37 UTC", b"Sunday, 06-Nov-94 08:49:37 UTC",
    ],
)  # fmt: skip
def test_anything_else_is_invalid(value: bytes) -> None:
    assert parse_date_s(value, NOW_S) is None


@pytest.mark.parametrize(
    ("year", "expected"),
    [(b"50", 2050), (b"73", 2073), (b"74", 1974), (b"94", 1994), (b"00", 2000)],
)
def test_two_digit_years_lie_at_most_fifty_years_ahead(year: bytes, expected: int) -> None:
    value = b"Monday, 01-Jan-" + year + b" 00:00:00 GMT"
    wanted = b"Mon, 01 Jan %d 00:00:00 GMT" % expected
    assert parse_date_s(value, NOW_S) == parse_date_s(wanted, NOW_S)


def test_a_two_digit_year_may_lie_in_the_next_century() -> None:
    end_of_2099_s = parse_date_s(b"Thu, 31 Dec 2099 00:00:00 GMT", NOW_S)
    assert end_of_2099_s is not None
    value = parse_date_s(b"Friday, 01-Jan-01 00:00:00 GMT", end_of_2099_s)
    assert value == parse_date_s(b"Sat, 01 Jan 2101 00:00:00 GMT", NOW_S)


def test_a_leap_second_is_not_a_minute_later() -> None:
    leap = parse_date_s(b"Sat, 31 Dec 2016 23:59:60 GMT", NOW_S)
    assert leap == parse_date_s(b"Sat, 31 Dec 2016 23:59:59 GMT", NOW_S)


def test_dates_are_written_as_imf_fixdate() -> None:
    assert format_date(EXAMPLE_S) == b"Sun, 06 Nov 1994 08:49:37 GMT"
    assert format_date(0) == b"Thu, 01 Jan 1970 00:00:00 GMT"

"""RFC 8586 (CDN-Loop), 8246 (immutable), 9209 (Proxy-Status) and 9530 (digests)."""

from __future__ import annotations

import base64
import hashlib

import pytest

from neuro.abi import calls
from neuro.abi.records import PlanAction
from neuro.engine.http.headers import Headers
from tests.engine.cache.decisions import decide, get, make, store
from tests.engine.http.caching_rules import is_loop, origin_request_fields
from tests.support.abi import Hop

HOP = Hop(b"neurocache-1", b"192.0.2.1", b"http", b"site.test")


def test_8586_2_a_cdn_adds_its_identifier_to_each_request() -> None:
    assert origin_request_fields(Headers(), HOP).get(b"cdn-loop") == b"neurocache-1"


def test_8586_2_identifiers_of_others_are_kept_and_ours_comes_after_them() -> None:
    requested = make(("CDN-Loop", "foo; trace=1"), ("CDN-Loop", "bar"))
    assert origin_request_fields(requested, HOP).get_all(b"cdn-loop") == [
        b"foo; trace=1, bar, neurocache-1"
    ]


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("neurocache-1", True),
        ("foo, NeuroCache-1; x=1", True),
        ('foo; a="neurocache-1"', False),
        ("neurocache-12", False),
        ("", False),
    ],
)
def test_8586_3_request_with_our_identifier_is_a_loop(value: str, expected: bool) -> None:
    assert is_loop(make(*[("CDN-Loop", value)] * 4), b"neurocache-1") is expected


@pytest.mark.parametrize(("told", "passed"), [("5", b"4"), ("1", b"0"), ("x", b"x"), ("", b"")])
def test_9110_7_6_2_max_forwards_is_one_less_on_the_way(told: str, passed: bytes) -> None:
    requested = make(("Max-Forwards", told))
    assert origin_request_fields(requested, HOP).get(b"max-forwards") == passed


def test_8586_3_no_client_can_take_the_header_away_with_connection() -> None:
    requested = make(("Connection", "CDN-Loop"), ("CDN-Loop", "foo"))
    assert origin_request_fields(requested, HOP).get(b"cdn-loop") == b"foo, neurocache-1"


def test_8246_2_immutable_does_not_prolong_freshness_and_stays_in_the_response() -> None:
    stored = store(("Cache-Control", "max-age=9, immutable"), ("ETag", '"a"'))
    assert stored.fields.get(b"cache-control") == b"max-age=9, immutable"
    assert decide(get(), stored, 8) is PlanAction.SERVE_FRESH
    assert decide(get(), stored, 9) is PlanAction.REVALIDATE


def digest(body: bytes, algorithm: str = "sha-256") -> str:
    value = hashlib.new(str(algorithm).replace("-", ""), body).digest()
    return f"{algorithm}=:{base64.b64encode(value).decode()}:"


def holds(status: int, body: bytes, *lines: tuple[str, str]) -> bool | None:
    found = calls.find_digest(status, make(*lines))
    if found is None:
        return None
    algorithm, stated = found
    return hashlib.new(str(algorithm).replace("-", ""), body).digest() == bytes(stated)


def test_9530_2_content_digest_covers_the_message_content() -> None:
    assert holds(200, b"body", ("Content-Digest", digest(b"body"))) is True
    assert holds(206, b"body", ("Content-Digest", digest(b"body"))) is True
    assert holds(200, b"bodY", ("Content-Digest", digest(b"body"))) is False


def test_9530_3_repr_digest_covers_the_whole_representation() -> None:
    assert holds(200, b"body", ("Repr-Digest", digest(b"body"))) is True
    assert holds(206, b"body", ("Repr-Digest", digest(b"the whole body"))) is None


def test_9530_5_the_strongest_known_algorithm_is_checked_and_others_are_ignored() -> None:
    both = f"{digest(b'other')}, {digest(b'body', 'sha-512')}, md5=:AAAA:"
    assert holds(200, b"body", ("Content-Digest", both)) is True
    assert holds(200, b"body", ("Content-Digest", "md5=:AAAA:, unixsum=:AAAA:")) is None


@pytest.mark.parametrize("value", ["", "sha-256", "sha-256=abc", 'sha-256="abc"', "sha-256=:*:"])
def test_9530_a_header_that_is_no_dictionary_of_bytes_states_nothing(value: str) -> None:
    assert holds(200, b"body", ("Content-Digest", value)) is None

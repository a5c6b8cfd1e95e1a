"""DNS responses, one test per RFC requirement, plus fuzzing."""

from __future__ import annotations

import weakref
from collections import Counter
from typing import Any

import pytest

from neuro.features.dns.zone import messages as m
from neuro.features.dns.zone.node_health import Host
from neuro.features.dns.zone.responder import AMPLIFICATION_MAX, HEADERS_BYTES, RateLimiter
from tests.features.dns.dns_client import WWW, ZONE, pack_query, read_values
from tests.features.dns.sample_zone import EU, EU_TOO, HOSTS, US, break_queries, make_answers

RESOLVER = bytes((198, 51, 100, 1))


def respond(query: bytes, **changes: Any) -> bytes:
    found = make_answers(**changes).respond(query, RESOLVER)
    assert found is not None
    return found


def read_head(message: bytes) -> tuple[int, bool, int, int]:
    """Return the rcode, the AA flag and the record counts of the first two sections."""
    _, flags, _, responses, authorities, _ = m.HEADER.unpack_from(message)
    return flags & 15, bool(flags & m.AUTHORITATIVE), responses, authorities


@pytest.mark.parametrize(
    ("name", "kind", "head"),
    [
        (ZONE, m.SOA, (0, True, 1, 0)),
        (ZONE, m.NS, (0, True, 4, 0)),
        (ZONE, m.A, (0, True, 2, 0)),
        (f"a.b.{ZONE}", m.AAAA, (0, True, 1, 0)),
        (WWW, m.NS, (0, True, 0, 1)),  # RFC 2308 section 2.2
        (WWW, m.TXT, (0, True, 0, 1)),
        (f"_ACME-challenge.{WWW}", m.TXT, (0, True, 1, 0)),
        (f"ns3.{ZONE}", m.AAAA, (0, True, 0, 1)),
        (WWW, m.ANY, (0, True, 1, 0)),  # RFC 8482 section 4.2
        (ZONE, m.AXFR, (m.REFUSED, False, 0, 0)),
        ("test", m.A, (m.REFUSED, False, 0, 0)),
        # The bytes end with the zone name, but the labels do not.
        ("x\x03cdn.test", m.A, (m.REFUSED, False, 0, 0)),
    ],
)
def test_each_name_has_the_expected_records(name: str, kind: int, head: object) -> None:
    assert read_head(respond(pack_query(name, kind))) == head


def test_rfc4343_name_case_is_preserved() -> None:
    found = respond(pack_query("Ns1.cDn.TEST"))
    assert b"\3Ns1\3cDn\4TEST" in found
    assert read_values(found) == ["192.0.2.1"]


def test_name_servers_stay_while_their_nodes_are_down() -> None:
    found = respond(pack_query(ZONE, m.NS), in_rotation=(US,), server_count=2)
    assert read_values(found) == [f"ns1.{ZONE}", f"ns2.{ZONE}"]


@pytest.mark.parametrize(("count", "ttl_s"), [(1, 30), (2, 30), (3, 3_600)])
def test_resolvers_do_not_keep_the_servers_of_a_cluster_that_grows(count: int, ttl_s: int) -> None:
    query = pack_query(ZONE, m.NS)
    assert m.RECORD.unpack_from(respond(query, servers=HOSTS[:count]), len(query) + 2)[2] == ttl_s


def test_rfc6891_unknown_things_are_not_sent_back_and_other_versions_rejected() -> None:
    found = respond(pack_query(options=b"\0\x64\0\1x", ttl=0x8080))
    # Only the DO bit is echoed (RFC 3225 section 3).
    assert found.endswith(b"\0\0\x29\x04\xd0\0\0\x80\0\0\0")
    found = respond(pack_query(options=b"", ttl=1 << 16))
    assert found.endswith(b"\0\0\x29\x04\xd0\1\0\0\0\0\0")
    assert not read_values(found)


@pytest.mark.parametrize(
    ("subnet", "first", "scope"),
    [
        ("10.1.2.0/24", "192.0.2.4", 16),
        # With scope 8, a resolver would reuse it for 10.1.0.0/16.
        ("10.2.2.0/24", "192.0.2.1", 16),
        ("9.9.9.0/24", "192.0.2.3", 16),  # With scope 0, a resolver would reuse it for all clients.
        ("10.0.0.0/9", "192.0.2.1", 9),
        ("0.0.0.0/0", "192.0.2.3", 0),
        ("2001:db8::/56", "192.0.2.3", 0),
    ],
)
def test_rfc7871_a_subnet_comes_back_with_its_scope(subnet: str, first: str, scope: int) -> None:
    query = pack_query(subnet=subnet)
    option = query[len(pack_query(options=b"")) :]
    found = respond(query)
    assert read_values(found)[0] == first
    assert found.endswith(option[:7] + bytes((scope,)) + option[8:])


@pytest.mark.parametrize("data", [b"\0\3\0\0", b"\0\1\7\0\1", b"\0\1\x08\0\1\0", b"\0\1\x08\1\1"])
def test_rfc7871_a_malformed_subnet_is_rejected(data: bytes) -> None:
    found = respond(pack_query(options=b"\0\x08\0%c%b" % (len(data), data)))
    assert read_head(found)[0] == m.FORMERR
    # Otherwise EDNS would appear unsupported (RFC 6891 section 7).
    assert found[12:] == pack_query(options=b"")[12:]


def test_old_response_caches_are_freed_without_gc() -> None:
    responses = make_answers()
    assert responses.respond(pack_query(), RESOLVER)
    former = weakref.ref(responses)
    del responses
    assert former() is None


def test_regional_and_fallback_nodes_rotate() -> None:
    responses = make_answers(address_count=1)
    near = Counter(read_values(responses.respond(pack_query(), b"\x0a\0\0\1"))[0] for _ in range(8))
    assert near == {"192.0.2.1": 4, "192.0.2.2": 4}
    responses = make_answers()
    found = [read_values(responses.respond(pack_query(), RESOLVER)) for _ in range(3)]
    assert found == [["192.0.2.3", f"192.0.2.{node}"] for node in (1, 2, 4)]


def test_a_region_without_a_live_node_gets_others() -> None:
    assert read_values(respond(pack_query(subnet="10.1.0.0/24"), in_rotation=(EU,))) == [
        "192.0.2.1"
    ]


def test_isolated_node_lists_itself_first_and_denies_no_challenge() -> None:
    responses = make_answers(own=EU_TOO, is_current=False)
    assert {read_values(responses.respond(pack_query(), RESOLVER))[0] for _ in range(4)} == {
        "192.0.2.2"
    }
    query = pack_query(f"_acme-challenge.{ZONE}", m.TXT)
    assert read_head(respond(query, is_current=False, challenges=()))[0] == m.SERVFAIL


def test_amplifying_responses_require_tcp() -> None:
    hosts = tuple(Host(node, "", (f"192.0.2.{node}",)) for node in range(1, 14))
    responses, query = make_answers(servers=hosts, server_count=13), pack_query(ZONE, m.NS)
    short = responses.respond(query, RESOLVER)
    assert short is not None and len(short) == len(query) and short[2] & 2
    assert len(read_values(responses.respond(query, RESOLVER, is_stream=True))) == 13


def test_a_network_is_limited_for_a_second_and_no_other_with_it() -> None:
    limit = RateLimiter(2)
    assert [limit.count_excess(bytes((9, 9, 9, host)), 1) for host in range(4)] == [0, 0, 1, 2]
    assert limit.count_excess(bytes((9, 9, 8, 1)), 1) == 0
    assert limit.count_excess(bytes((9, 9, 9, 1)), 2) == 0


@pytest.mark.slow
def test_no_datagram_raises_or_exceeds_the_amplification_limit() -> None:
    responses, statuses, distinct = make_answers(), set(), set()
    for query in break_queries(40_000):
        found = responses.respond(query, RESOLVER)
        assert (found is None) == (len(query) < 12 or query[2] >= 0x80)
        if found is not None:
            assert len(found) + HEADERS_BYTES <= AMPLIFICATION_MAX * (len(query) + HEADERS_BYTES)
            assert found[:2] == query[:2]
            statuses.add(read_head(found)[0])
            distinct.add(found[4:])
    for rest in distinct:
        read_values(bytes(4) + rest)  # Without the flags, so that it is not parsed as an UPDATE.
    assert statuses == {m.NOERROR, m.FORMERR, m.NOTIMP, m.REFUSED}

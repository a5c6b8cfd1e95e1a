"""Who is named, who is near, and what is wrong at the parent zone."""

from __future__ import annotations

import base64
import contextlib
import ipaddress
import zlib

import pytest

from neuro.dns.peer_probes import Neighbours
from neuro.dns.zone.geo_routing import Geography, Nearness
from neuro.dns.zone.node_health import (
    Host,
    Report,
    choose_named,
    choose_watched,
    judge,
    judge_alone,
)
from tests.ports import reserve_port

PLACES = zlib.decompress(
    base64.b64decode(
        "eNrt0luT02Qcx/E/SwEBAXE5KkqfAHJSznhA0W1pXbZLYWF3QQQ3pOnDbmCb1CSFFg/IwSMgKiie2QIXzPAOmOGC"
        "G+58B8wg641cMcx462jyZYOjV74A0s5nfsnz/J4nyURklMglkRYcLXJOJEUeg2NxHD6C43ECTsRHcRJOxin4GE7F"
        "x7EVp+F0nIEzcRbOxifwSZyDT+HTOBfTqNDAeTgfF+AzuBAX4WJcgkvxWXwOl+FyXIErcRWuxjW4Fp/HF/BFfAnX"
        "4cv4Cq7HV/E1bMMMZnED5jCPr2M7bsQOLGAnbsIibsYt2IVbcRt2Yw/24nbcgW/gTnwTd+FufAv70MQ9aGFJ5GMR"
        "m1xGLRKK7CX3Y/QfEHEI+3A/DmIFXfSwim+jj8HIOi3HRGrkA3gQ69jAQ/hOsu+7Iu8R3sfD+AEewaN4LJl/XORD"
        "wkdsd5X8STL6qchnIl+KnOD0ZHL9lMjnhNP4Bd175K/wDJ5N5n+N38SOjj7yb5Pr34l8n+QfRH4k/IQ/43kcwiZe"
        "SOZfTHb895GznbCRd62KDrLa7ZMp9YfH/z6yZZ0tdA2nJ6Ynq/WqLTfoBGFz1EBb6v67zViZ0m21W/WlUmpr9OtW"
        "e4bTY9QGtUnpDttzQ8fVbljo1178/k2n3ByXs71ozUz3sDqqTqnT6my77dXc0G/0OIHpuKau+V5VW65Zcx3P3egE"
        "nhk3htXlaP1rqu23tChP1dU5NaRuZHu7k3u7GW98K944uzmTLH4vqd2Ma79HtT+i2p/ZXH6kZrRGNWMGtXzvSM1Y"
        "NFIzWqOaMVfVjaVqyFiT7dmW1ApxrRjXkqmFeOr2+zdmmFd+uVu06kXHLS+zvcqdghs9gsmDXr/U6Wvb88tm4BzS"
        "zVkFp2oe0H4QPWxzbLFshVbJCrQZNqo63669jq6OQcvtr1n9OpDUrpLjWn7D3Ov5FSs0K9Y+z3/QbvnvqOP+MzrU"
        "WdaB7TvVMDr5tbNUcwbLpq569kCqZf/yBX/9Ddjl33w="
    )
)
"""By mmdb-writer 0.2: 81.0.0.0/12 and 2a02::/16 in DE, 88.224.0.0/11 in TR, 8.8.8.0/24 in US,
1.0.16.0/20 in JP, each behind a city with fields of every type."""


def make_reports(unreached: dict[int, tuple[int, ...]], *unready: int) -> dict[int, Report]:
    return {
        node: Report(
            Host(node, "", ()),
            443,
            node not in unready,
            tuple({1, 2, 3} - {node, *unreached.get(node, ())}),
            unreached.get(node, ()),
        )
        for node in (1, 2, 3)
    }


@pytest.mark.parametrize(
    ("reports", "leased", "named"),
    [
        (make_reports({}), (1, 2), [1, 2]),
        (make_reports({}, 2), (1, 2, 3), [1, 3]),
        (make_reports({1: (3,), 2: (3,)}), (1, 2, 3), [1, 2]),
        (make_reports({1: (2, 3)}), (1, 2, 3), [1, 2, 3]),  # its own line is bad
        (make_reports({1: (3,)}), (1, 3), [1]),  # what a dead node said counts no more
        (make_reports({1: (2, 3), 2: (1, 3), 3: (1, 2)}, 3), (1, 2, 3), [1, 2]),
        (make_reports({}, 1, 2, 3), (1, 2), [1, 2]),
        (make_reports({}), (), [1, 2, 3]),
    ],
)
def test_live_nodes_are_named_and_never_nobody(
    reports: dict[int, Report], leased: tuple[int, ...], named: list[int]
) -> None:
    assert choose_named(judge(reports, leased)) == named


def test_a_node_without_its_group_goes_by_what_it_sees_itself() -> None:
    reports = make_reports({1: (2,), 2: (1,), 3: (1,)})
    assert choose_named(judge_alone(reports, 1, {})) == [1, 3]


@pytest.mark.parametrize(
    ("before", "named"),
    [({2: "live", 3: "silent"}, [1, 2]), ({2: "unreached", 3: "live"}, [1, 3]), ({}, [1])],
)
def test_an_election_brings_no_dead_node_back(before: dict[int, str], named: list[int]) -> None:
    reports = make_reports({}) | {1: Report(Host(1, "", ()), 443, is_ready=True)}
    assert choose_named(judge_alone(reports, 1, before)) == named


async def test_a_neighbour_that_never_answered_is_not_reached() -> None:
    neighbours, dead = Neighbours(), Report(Host(2, "", ("127.0.0.1",)), reserve_port())
    for found in (((), ()), ((), (2,))):
        await neighbours.look([dead])
        assert neighbours.list_reached() == found


def test_each_node_is_watched_by_as_many_as_it_watches() -> None:
    nodes = (1, 4, 5, 8, 9)
    assert sorted(n for own in nodes for n in choose_watched(own, nodes)) == sorted(nodes * 3)


@pytest.mark.parametrize(
    ("address", "region", "scope"),
    [
        ("81.1.2.3", "lab", 16),
        ("81.2.2.3", "eu", 16),
        ("88.230.0.1", "eu", 16),
        ("1.0.17.1", "asia", 20),
        ("8.8.8.8", "", 24),
        ("2a02:1::1", "eu", 16),
        ("200.0.0.1", "", 16),
    ],
)
def test_the_table_comes_before_the_country_and_that_before_the_continent(
    address: str, region: str, scope: int
) -> None:
    table = [(ipaddress.ip_network("81.1.0.0/16"), "lab")]
    nearness = Nearness(table, {"TR": "eu"}, {"EU": "eu", "AS": "asia"}, Geography(PLACES))
    assert nearness.find_region(ipaddress.ip_address(address).packed) == (region, scope)


@pytest.mark.slow
def test_a_damaged_file_is_refused_or_knows_less() -> None:
    for at in range(len(PLACES)):
        geography = None
        with contextlib.suppress(ValueError):
            geography = Geography(PLACES[:at] + bytes((PLACES[at] ^ 0xA5,)) + PLACES[at + 1 :])
        if geography is not None:
            assert geography.find(bytes((81, 1, 2, 3)))[2] <= 32
    with pytest.raises(ValueError, match="invalid MaxMind DB"):
        Geography(PLACES[-300:])


def test_a_file_of_something_else_than_countries_is_refused() -> None:
    with pytest.raises(ValueError, match="no country data"):
        Geography(PLACES.replace(b"country", b"network").replace(b"continent", b"authority"))

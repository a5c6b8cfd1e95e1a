"""Which requests the engine flags as eligible for learning."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro._core.engine import (
    OUTCOME_BYPASS,
    OUTCOME_COLLAPSED,
    OUTCOME_ERROR,
    OUTCOME_HIT,
    OUTCOME_MISS,
    Engine,
)
from neuro._core.slab import ANY_COOKIE, AUTHORIZED_OK, Slab
from neuro.abi.constants import ACCESS
from neuro.native import Navigation
from tests.engine.engine_driver import WAIT_S, EngineDriver, listen_settings
from tests.support.ports import needs_ipv6

if TYPE_CHECKING:
    from collections.abc import Iterator

OPEN, COOKIE, ABORTED = 8, 16, 128  # NC_ACCESS_* of neurocache.h
BROWSER = "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
RECORD = ACCESS.select(*ACCESS.fields)


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver() as made:
        made.put("/a", flags=AUTHORIZED_OK | ANY_COOKIE)
        yield made


def flags_of(driver: EngineDriver, *lines: str, path: str = "/a", method: str = "GET") -> int:
    """Send a request on a new connection and return the flags of its access record."""
    seen = int(str(driver.stats()["access_recorded"]))
    client = driver.client()
    client.get(path, *lines, method=method)
    if path.startswith("/cache/"):
        driver.respond_in_full(driver.next_request().request)
    client.read_response(is_head=method == "HEAD")
    driver.wait_for_stat("access_recorded", seen + 1)
    return driver.poll_access()[55]


@pytest.mark.parametrize("path", ["/a", "/miss"])
def test_plain_get_of_a_browser_is_open(driver: EngineDriver, path: str) -> None:
    assert flags_of(driver, BROWSER, path=path) == OPEN


@pytest.mark.parametrize("path", ["/a", "/miss"])
def test_cookie_has_its_own_flag(driver: EngineDriver, path: str) -> None:
    assert flags_of(driver, BROWSER, "Cookie: a=b", path=path) == OPEN | COOKIE


@pytest.mark.parametrize("path", ["/a", "/miss"])
def test_request_with_authorization_is_not_open(driver: EngineDriver, path: str) -> None:
    assert flags_of(driver, BROWSER, "Authorization: Basic YTpi", path=path) & OPEN == 0


@pytest.mark.parametrize("path", ["/a", "/miss"])
@pytest.mark.parametrize("line", ["Sec-Purpose: prefetch;prerender", "Purpose: prefetch"])
def test_browser_prefetch_is_not_open(driver: EngineDriver, path: str, line: str) -> None:
    assert flags_of(driver, BROWSER, line, path=path) & OPEN == 0


def test_head_is_not_open(driver: EngineDriver) -> None:
    assert flags_of(driver, BROWSER, method="HEAD") & OPEN == 0


def test_post_is_not_open(driver: EngineDriver) -> None:
    assert flags_of(driver, BROWSER, "Content-Length: 0", path="/miss", method="POST") & OPEN == 0


def test_object_api_is_not_open(driver: EngineDriver) -> None:
    assert flags_of(driver, BROWSER, path="/cache/key") & OPEN == 0


def test_signed_url_is_not_open_although_its_key_has_no_signature(driver: EngineDriver) -> None:
    assert flags_of(driver, BROWSER, path="/clip?nc_key=1&nc_signature=abc") & OPEN == 0


@pytest.mark.parametrize(
    "agent",
    [
        "Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)",
        "Mozilla/5.0 (compatible; YandexBOT/3.0)",
        "facebookexternalhit/1.1 (+https://www.facebook.com/externalhit_uatext.php)",
        "Baiduspider",
        "a web Crawler",
        "",
    ],
)
def test_client_that_calls_itself_a_robot_is_not_open(driver: EngineDriver, agent: str) -> None:
    assert flags_of(driver, f"User-Agent: {agent}") & OPEN == 0


def test_client_without_a_name_is_a_program(driver: EngineDriver) -> None:
    assert flags_of(driver) & OPEN == 0


def test_joined_fill_is_as_open_as_its_request(driver: EngineDriver) -> None:
    first, joining = driver.client(), driver.client()
    first.get("/held")
    fill = driver.begin_fill(5, b"Cache-Control: public")
    fill.send(b"h")
    first.read_head()
    joining.get("/held", BROWSER, "Cookie: a=b")
    joining.read_head()
    fill.send(b"ello")
    assert joining.read_exactly(5) == b"hello"
    driver.wait_for_stat("access_recorded", 2)
    flags = {record[8]: record[9] for record in RECORD.iter_unpack(driver.poll_access())}
    assert flags[OUTCOME_COLLAPSED] == OPEN | COOKIE


@pytest.mark.parametrize(
    ("host", "named"),
    [
        ("127.0.0.1", bytes([127, 0, 0, 1]) + bytes(12)),
        pytest.param("::1", bytes(8), marks=needs_ipv6),
    ],
)
def test_client_is_an_address_of_ipv4_and_a_network_of_ipv6(host: str, named: bytes) -> None:
    slab = Slab(32 << 20)
    engine = Engine(slab, listen_settings(host=host, port=0))
    engine.start()
    with socket.create_connection((host, engine.port), WAIT_S) as connection:
        connection.sendall(b"BROKEN\r\n\r\n")
        while connection.recv(4_096):
            pass
    engine.stop()
    (*_, client_hash) = RECORD.unpack(engine.poll_access())[:4]
    assert client_hash == slab.hash(named)[0]
    slab.close()


RECORDS = st.lists(
    st.tuples(
        st.integers(0, 5).map(lambda number: number * 0x1234_5678_9ABC_DEF1 % 2**64),
        st.integers(0, 1),
        st.sampled_from([200, 206, 304, 404, 500]),
        st.sampled_from([OUTCOME_HIT, OUTCOME_MISS, OUTCOME_BYPASS, OUTCOME_ERROR]),
        st.integers(0, 255),
    ),
    max_size=40,
)


@given(RECORDS, st.booleans())
def test_only_eligible_records_reach_the_predictor(
    rows: list[tuple[int, int, int, int, int]], with_cookies: bool
) -> None:
    records, expected, found = b"", [], list[int]()
    for at, (client, is_stored, status, outcome, flags) in enumerate(rows, 1):
        records += RECORD.pack(at, 1, 2, client, 0, at * is_stored, 0, status, outcome, flags, 0)
        is_open = flags & OPEN and not flags & ABORTED and (with_cookies or not flags & COOKIE)
        is_served = status in (200, 304) and outcome not in (OUTCOME_BYPASS, OUTCOME_ERROR)
        if is_open and is_stored and is_served:
            expected.append(at)
    navigation = Navigation(1 << 20)
    navigation.with_cookies = with_cookies
    navigation.read_records(records, found.append, lambda *_: None)
    assert found == expected
    assert sum(navigation.count_records().values()) == len(rows)

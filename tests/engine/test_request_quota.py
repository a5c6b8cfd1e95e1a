"""Quotas on pending requests: no client, network or site can lock out the others."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest

from tests.engine.engine_driver import HOST, WAIT_S, Client, EngineDriver
from tests.engine.protocols.http2_client import Http2Client
from tests.support.edge import site_rules

PLACE_COUNT = 90
CLIENT_SHARE = 72  # 4/5
NETWORK_SHARE = 80  # 8/9
SITE_SHARE = 85  # 16/17
STREAM_COUNT = 4_096  # For a thread with few connections.
INITIAL_WINDOW_SIZE = 4


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    """Run an engine with two sites, behind a trusted proxy that supplies client addresses."""
    with EngineDriver(
        sites=[site_rules("a.test"), site_rules("b.test")],
        trusted=["127.0.0.0/8"],
        requests_in_flight_max=PLACE_COUNT,
        proxy_protocol=1,
    ) as driver:
        yield driver


def send_request(
    driver: EngineDriver, address: str, host: str = "a.test", path: str = "/held"
) -> Client:
    client = driver.client()
    family = "TCP6 %s ::1" if ":" in address else "TCP4 %s 127.0.0.1"
    client.send(f"PROXY {family % address} 4660 80\r\n".encode())
    client.send(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    return client


def assert_rejected(client: Client) -> None:
    response = client.read_response()
    assert (response.status, response.get(b"Retry-After")) == (503, b"1")


@pytest.mark.parametrize(
    ("crowd", "share", "other"),
    [
        ("192.0.2.1", CLIENT_SHARE, ("192.0.2.2", "a.test")),
        ("2001:db8:0:1::%x", CLIENT_SHARE, ("2001:db8:0:2::1", "a.test")),
        ("2001:db8:0:%x::1", NETWORK_SHARE, ("2001:db8:1::1", "a.test")),
        ("192.0.2.%d", SITE_SHARE, ("192.0.2.1", "b.test")),
    ],
    ids=["address", "64", "48", "site"],
)
def test_busiest_client_leaves_slots_for_others(
    driver: EngineDriver, crowd: str, share: int, other: tuple[str, str]
) -> None:
    def name(number: int) -> str:
        return crowd % (number + 1) if "%" in crowd else crowd

    for number in range(share):
        send_request(driver, name(number))
    driver.wait_for_stat("requests_in_flight", share)
    assert_rejected(send_request(driver, name(share)))
    client = send_request(driver, *other, "/miss")
    assert client.read_response().status == 200


def test_few_clients_cannot_take_all_slots_of_a_site(driver: EngineDriver) -> None:
    for number in range(NETWORK_SHARE):
        send_request(driver, f"192.0.2.{number % 6}")
        driver.wait_for_stat("requests", number + 1)
    assert_rejected(send_request(driver, "192.0.2.0"))
    client = send_request(driver, "192.0.2.200", path="/miss")
    assert client.read_response().status == 200


def test_object_api_has_reserved_slots(driver: EngineDriver) -> None:
    for number in range(SITE_SHARE):
        send_request(driver, f"192.0.2.{number}")
    driver.wait_for_stat("requests_in_flight", SITE_SHARE)
    assert_rejected(send_request(driver, "192.0.2.200"))
    send_request(driver, "192.0.2.200", path="/cache/a")
    assert driver.next_request().is_object_api


def test_started_response_holds_no_slot(driver: EngineDriver) -> None:
    """Event streams and downloads count as connections, not as pending requests."""
    head = b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: 9\r\n\r\n"
    driver.origin.responses[b"/download"] = head + b"half"
    for _ in range(PLACE_COUNT + 1):
        assert send_request(driver, "192.0.2.1", path="/download").read_head().status == 200
    assert driver.stats()["requests_in_flight"] == 0


def test_request_holds_its_slot_until_python_sees_the_disconnect(driver: EngineDriver) -> None:
    """Otherwise short-lived clients would queue unbounded events for a stalled event loop."""
    with driver.polling:
        for _ in range(CLIENT_SHARE):
            send_request(driver, "192.0.2.1", path="/cache/a").close()
        driver.wait_for_stat("slow_path", CLIENT_SHARE)
        driver.wait_for_stat("connections_open", 0)
        assert driver.stats()["requests_in_flight"] == CLIENT_SHARE
        assert_rejected(send_request(driver, "192.0.2.1"))
    driver.wait_for_stat("requests_in_flight", 0)


def test_networks_of_one_client_share_a_quota() -> None:
    """Its connections are evicted for others, although each comes from a different /64."""
    with EngineDriver(connections_max=8, proxy_protocol=1, trusted=["127.0.0.0/8"]) as driver:
        for number in range(8):
            send_request(driver, f"2001:db8:0:{number:x}::1")
        driver.wait_for_stat("requests_in_flight", 8)
        assert send_request(driver, "192.0.2.1", path="/miss").read_response().status == 200
        driver.wait_for_stat("connections_open", 8)


def test_a_few_clients_together_leave_a_connection_for_another() -> None:
    with EngineDriver(connections_max=30) as driver, contextlib.ExitStack() as opened:
        driver.put("/a", b"hello")

        def send(address: str, path: str) -> socket.socket:
            node = ("127.0.0.1", driver.engine.port)
            one = opened.enter_context(socket.create_connection(node, WAIT_S, (address, 0)))
            one.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            return one

        for number in range(30):
            send(f"127.0.1.{number % 3 + 1}", "/held")
        driver.wait_for_stat("requests_in_flight", 30)
        assert send("127.0.1.2", "/a").recv(100).startswith(b"HTTP/1.1 503")
        assert send("127.0.2.1", "/a").recv(100).startswith(b"HTTP/1.1 200")


def test_proxies_that_are_trusted_keep_their_connections_whatever_they_speak() -> None:
    with EngineDriver(connections_max=4, trusted=["127.0.0.1"]) as driver:
        for _ in range(4):
            proxy = Http2Client(driver.engine.port)
            driver.clients.append(proxy)
            proxy.send_request("/held")
        driver.wait_for_stat("requests_in_flight", 4)
        address = ("127.0.0.1", driver.engine.port)
        with socket.create_connection(address, WAIT_S, ("127.0.0.2", 0)) as other:
            assert other.recv(100).startswith(b"HTTP/1.1 503")
        assert driver.stats()["requests_in_flight"] == 4


@pytest.mark.parametrize("address_count", [1, 3, 16])
@pytest.mark.slow
def test_client_with_all_streams_yields_one_to_another(address_count: int) -> None:
    """The streams are unread cache hits, which nothing else would end soon."""
    with EngineDriver(connections_max=64) as driver:
        driver.put("/a", b"hello")
        for number in range(STREAM_COUNT // 128 + 1):
            address, settings = f"127.0.1.{number % address_count + 1}", {INITIAL_WINDOW_SIZE: 0}
            crowd = Http2Client(driver.engine.port, settings=settings, address=address)
            driver.clients.append(crowd)
            for _ in range(128):
                crowd.send_request()
            crowd.ping()
        other = Http2Client(driver.engine.port, address="127.0.0.2")
        driver.clients.append(other)
        assert other.fetch().body == b"hello"

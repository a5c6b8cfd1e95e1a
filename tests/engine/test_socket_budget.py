"""Unread responses cannot fill the kernel's TCP memory, which all sockets of a host share."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest

from neuro.config.cache_sizing import choose_socket_bytes
from tests.engine.engine_driver import EngineDriver
from tests.support.node_process import wait_until
from tests.support.tcp_sockets import list_tcp_sockets

if TYPE_CHECKING:
    from pathlib import Path

MIB = 1 << 20
BODY = bytes(6 * MIB)
"""More than the kernel accepts for one connection by default."""


def list_unsent_bytes(edge: EngineDriver) -> list[int]:
    return [each.unsent_bytes for each in list_tcp_sockets() if each.local_port == edge.engine.port]


def stall(edge: EngineDriver, address: str) -> None:
    client = edge.client(receive_bytes=8192, address=address)
    client.get("/large")
    client.read_head()


def test_client_that_does_not_read_holds_little_kernel_memory() -> None:
    with EngineDriver() as edge:
        edge.put("/large", BODY)
        stall(edge, "127.0.0.1")
        edge.stats()  # Waits until the engine has written all that the kernel accepts.
        assert 0 < max(list_unsent_bytes(edge)) < MIB // 2


@pytest.mark.parametrize("address_count", [1, 200])
def test_socket_queues_stay_within_their_own_budget(address_count: int) -> None:
    with EngineDriver(socket_bytes_max=4 * MIB, buffer_bytes_max=1 << 30) as edge:
        edge.put("/large", BODY)
        edge.put("/small", b"hello")
        for number in range(200):
            stall(edge, f"127.3.0.{1 + number % address_count}")
        wait_until(lambda: edge.stats()["buffer_drops"] > 0, "a connection is closed")
        wait_until(lambda: sum(list_unsent_bytes(edge)) <= 4 * MIB, "the queues are within it")
        client = edge.client()
        client.get("/small")
        assert client.read_response().body == b"hello"


def test_budget_is_below_the_point_where_the_kernel_restricts_sockets(tmp_path: Path) -> None:
    page_bytes = os.sysconf("SC_PAGE_SIZE")
    assert choose_socket_bytes(tmp_path) < os.sysconf("SC_PHYS_PAGES") * page_bytes * 0.04
    setting = tmp_path / "proc/sys/net/ipv4/tcp_mem"
    setting.parent.mkdir(parents=True)
    setting.write_text("30000\t40000\t60000\n")
    assert choose_socket_bytes(tmp_path) == 20_000 * page_bytes

"""Tests that a single node keeps its cluster ports closed and ignores non-members."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

from neuro.kvstore.client.client import Client
from neuro.kvstore.transport.codec import encode_message
from neuro.kvstore.transport.frames import (
    PROTOCOL_VERSION,
    ChannelType,
    FrameWriter,
    Hello,
    Member,
    encode_hello,
)
from neuro.raft.messages import Heartbeat
from tests.support.node_process import DEADLINE_S, served
from tests.support.ports import reserve_ports

HIGHEST = 2**63 - 1


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def words(raft: int, client: int, content: int) -> tuple[str, ...]:
    binds = {"--raft-bind": raft, "--client-bind": client, "--content-bind": content}
    return tuple(word for flag, port in binds.items() for word in (flag, f"127.0.0.1:{port}"))


async def send_frames(to: int, port: int) -> None:
    """A hello as node 9, then a heartbeat of the highest term; returns when the node has both."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    foreign = Member("neurocache", 9, 1)
    writer.write(
        encode_hello(Hello(PROTOCOL_VERSION, foreign, to, ChannelType.MESSAGES, "127.0.0.1:9", ""))
    )
    assert await reader.read(1)
    writer.write(FrameWriter(foreign).messages([encode_message(Heartbeat(9, to, HIGHEST, 1, 1))]))
    writer.write_eof()
    await reader.read()
    writer.close()


@pytest.mark.slow
@pytest.mark.real_deadlines
async def test_a_node_opens_its_ports_to_others_with_the_first_of_them(tmp_path: Path) -> None:
    first, second = reserve_ports(3), reserve_ports(3)
    (tmp_path / "1").mkdir()
    (tmp_path / "2").mkdir()
    with served(tmp_path / "1", "--id", "1", *words(*first)) as node:
        assert not is_open(first[0])
        assert not is_open(first[2])
        ready = node.find("ready")
        assert ready is not None
        assert ready["raft"] is None
        async with Client([f"127.0.0.1:{first[1]}"], timeout_ms=30_000) as client:
            await client.put("k", b"alone")
            address = f"127.0.0.1:{second[0]} 127.0.0.1:{second[1]}"
            change = {"kind": "add_learner", "node": 2, "promote": True, "address": address}
            await client.call("member_change", changes=[change])
            peers = f"1=127.0.0.1:{first[0]}/{first[1]},2=127.0.0.1:{second[0]}/{second[1]}"
            content = ("--content-bind", f"127.0.0.1:{second[2]}")
            with served(tmp_path / "2", "--id", "2", "--join", "--peers", peers, *content):
                async with asyncio.timeout(DEADLINE_S):
                    while [m["role"] for m in (await client.call("members"))["members"]] != [
                        "voter",
                        "voter",
                    ]:
                        await asyncio.sleep(0.05)
                assert is_open(first[0])
                assert is_open(first[2])
                term = (await client.call("status"))["term"]
                await send_frames(1, first[0])
                await send_frames(2, second[0])
                await client.put("k", b"together")
                assert (await client.call("status"))["term"] == term


async def test_joining_over_plaintext_warns_that_keys_are_not_shared(tmp_path: Path) -> None:
    raft, client = reserve_ports(2)
    words = ("--insecure", "--raft-bind", f"0.0.0.0:{raft}", "--client-bind", f"127.0.0.1:{client}")
    told = "certificates and ticket keys not shared"
    with served(tmp_path, "--id", "1", *words) as node:
        assert not [line for line in node.log() if told in line["event"]]
        async with Client([f"127.0.0.1:{client}"], timeout_ms=30_000) as store:
            change = {"kind": "add_learner", "node": 2, "address": "127.0.0.1:9 127.0.0.1:9"}
            await store.call("member_change", changes=[change])
        async with asyncio.timeout(DEADLINE_S):
            while not [line for line in node.log() if told in line["event"]]:
                await asyncio.sleep(0.05)

"""A standalone KV store member for benchmarks, without the edge or the admin API.

    python -m bench.kv_store.member NODE DATA PEERS TRANSPORT CA_DIRECTORY

Unlike `neurocache serve`, it combines mutual TLS between members with plaintext client connections,
so that one load generator can measure both transports. PEERS has the format of `--peers`, and
TRANSPORT is `tcp` or `quic`.
"""

from __future__ import annotations

import asyncio
import gc
import signal
import sys
from pathlib import Path

import uvloop

from neuro.cluster.pki import ca
from neuro.config.value_types import PEERS
from neuro.kvstore.driver.raft_driver import Driver
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.storage import BootstrapOptions
from neuro.kvstore.replica.interfaces import format_member_address
from neuro.kvstore.server.server import ClientApi
from neuro.kvstore.state_machine import KvStateMachine
from neuro.kvstore.transport import Member, TransportProtocol, TransportSettings, make_transport
from neuro.raft import Configuration
from neuro.server.lifecycle import GC_THRESHOLDS

CLUSTER = "bench"


async def main(
    node: int, data: Path, peers_text: str, transport_name: str, ca_directory: Path
) -> None:
    """Run the member until SIGTERM."""
    peers = PEERS.parse(peers_text)
    addresses = {
        peer.node: format_member_address(str(peer.raft), str(peer.client)) for peer in peers
    }
    own = next(peer for peer in peers if peer.node == node)
    transport = make_transport(
        TransportSettings(
            Member(CLUSTER, node, 1),
            own.raft,
            tls=ca.issue_node(ca_directory, node),
            protocol=TransportProtocol(transport_name),
        )
    )
    initial_members = Configuration(voters=tuple(addresses), addresses=tuple(addresses.items()))
    bootstrap = BootstrapOptions(CLUSTER, node, initial_members, KvStateMachine().snapshot)
    machine = KvStateMachine()
    others = {peer: address for peer, address in addresses.items() if peer != node}
    driver = await Driver.open(RealDisk(data), bootstrap, machine, transport, seeds=others)
    async with driver, ClientApi(driver, machine, bind=own.client):
        gc.collect()
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)
        stopped = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
        await stopped.wait()


if __name__ == "__main__":
    _, number, directory, group, kind, certificates = sys.argv
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main(int(number), Path(directory), group, kind, Path(certificates)))

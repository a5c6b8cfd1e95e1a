"""Single Raft member in its own process, controlled through standard input.

`test_kill.py` kills it at random moments. It prints `ready`, then `NUMBER` for every acknowledged
command, in order of acknowledgment.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from neuro.kvstore.driver.raft_driver import Driver
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.storage import BootstrapOptions
from neuro.raft import Configuration
from tests.support.in_memory_cluster import FAST, ListMachine, MemoryTransport, Network
from tests.support.lifecycle import enter_service


async def main(directory: Path, client_count: int) -> None:
    member = await Driver.open(
        RealDisk(directory),
        BootstrapOptions("killed", 1, Configuration(voters=(1,)), ListMachine().snapshot),
        ListMachine(),
        MemoryTransport(Network(), 1),
        options=FAST,
        settings=DriverSettings(snapshot_entry_count=300, entry_count_kept=50),
        segment_bytes=1 << 16,
    )
    await enter_service(member)
    while member.node.leader != 1:
        await asyncio.sleep(0.01)
    await member.read_barrier()
    machine = member.applier.machine
    assert isinstance(machine, ListMachine)
    print("ready", *(item.split(b":")[0].decode() for item in machine.items), flush=True)
    counter = iter(range(len(machine.items), 1 << 30))

    async def write() -> None:
        for number in counter:
            await member.propose(b"%d:" % number + b"v" * (number % 900))
            sys.stdout.write(f"{number}\n")
            sys.stdout.flush()

    await asyncio.gather(*(write() for _ in range(client_count)))


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))

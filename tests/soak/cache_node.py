"""A real `neurocache serve` process in front of one origin, with access to its memory and log."""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO, Final

from tests.support.node_process import NodeProcess
from tests.support.ports import reserve_port

_CONFIG: Final = """
[[site]]
hosts = ["*"]
origins = ["http://127.0.0.1:{port}"]
x_cache = true
[site.cache]
slice_bytes = "64KiB"
[site.compression]
encodings = ["gzip"]
"""
PURGE_TOKEN: Final = "a-token-for-the-purges-of-a-soak"
_WORDS: Final = (
    *("--log-level", "info", "--set", "log.format=json", "--no-cluster"),
    *("--set", "origin.first_byte_timeout=1s", "--set", "origin.between_bytes_timeout=1s"),
    *("--set", "edge.tunnel_idle_timeout=1s"),
)
_START_S: Final = 120.0  # at the lowest priority of a busy machine
_STOP_S: Final = 30.0


class CacheNode:
    """One process; `start` it once."""

    def __init__(
        self, directory: Path, origin_port: int, memory: str, *words: str, site_toml: str = ""
    ) -> None:
        config = directory / "neurocache.toml"
        token = directory / "purge.token"
        token.write_text(PURGE_TOKEN, encoding="ascii")
        words = (*words, "--set", f"admin.purge_token_file={token}")
        config.write_text(_CONFIG.format(port=origin_port) + site_toml, encoding="ascii")
        self.port, admin_port = reserve_port(), reserve_port()
        self._log = directory / "node.log"
        self._command = [
            *(sys.executable, "-m", "neuro.cli.main", "serve", "--config", str(config)),
            *(
                "--data",
                str(directory / "data"),
                "--memory",
                memory,
                "--edge",
                f"127.0.0.1:{self.port}",
            ),
            *("--admin", f"127.0.0.1:{admin_port}", *_WORDS, *words),
        ]
        self._process: NodeProcess | None = None

    async def start(self) -> None:
        """Returns when it accepts connections."""
        with self._log.open("wb") as log:
            self._process = await asyncio.to_thread(self._spawn, log)
        deadline = time.monotonic() + _START_S
        while True:
            assert self._process.poll() is None, f"the node ended: {self.log()}"
            assert time.monotonic() < deadline, f"the node does not listen: {self.log()}"
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", self.port)
            except OSError:
                await asyncio.sleep(0.05)
            else:
                await hang_up([writer])
                return

    def _spawn(self, log: BinaryIO) -> NodeProcess:
        return NodeProcess(self._command, stdout=log, stderr=log)

    def resident_bytes(self, kind: str = "VmRSS") -> int:
        """Memory as the kernel counts it: `VmRSS` with what was touched of the slab, `RssAnon`
        without."""
        assert self._process is not None
        assert self._process.poll() is None, f"the node ended: {self.log()}"
        for line in Path(f"/proc/{self._process.worker_pid}/status").read_text().splitlines():
            if line.startswith(f"{kind}:"):
                return int(line.split()[1]) * 1024
        raise AssertionError(f"no {kind}")

    def log(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace")

    async def stop(self) -> list[str]:
        """Stop the node gracefully, and return unexpected log lines."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM)
        status = await asyncio.to_thread(self._process.wait, _STOP_S)
        faults = [line for line in self.log().splitlines() if is_fault(line)]
        return faults if status == 0 else [f"exit status {status}", *faults]

    async def kill(self) -> None:
        """Idempotent."""
        if self._process is not None and self._process.poll() is None:
            self._process.kill()
            await asyncio.to_thread(self._process.wait)


async def hang_up(writers: Iterable[asyncio.StreamWriter]) -> None:
    """Abort the connections, and wait until they are closed."""
    known = list(writers)
    for writer in known:
        writer.transport.abort()
    await asyncio.gather(*(writer.wait_closed() for writer in known), return_exceptions=True)


def is_fault(line: str) -> bool:
    """Whether a log line is an error of the node. Origin failures are warnings at most."""
    return any(
        word in line for word in ('"level": "error"', '"level":"error"', "Traceback", "panic")
    )

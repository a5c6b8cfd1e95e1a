"""KV store servers for `neurocache ctl`, and a fake terminal that runs it against them."""

from __future__ import annotations

import asyncio
import io
import json
import threading
from collections.abc import AsyncIterator
from typing import Any

import pytest

from neuro.cli.main import main
from tests.kvstore.server.api_harness import InMemoryServers
from tests.support.lifecycle import exit_service
from tests.support.waiting import DEADLINE_S

BACKUP = b"\xff" * 100_000


async def _stream_backup(_message: object) -> AsyncIterator[dict[str, Any]]:
    """Stand in for a node's backup, which needs its data directory."""
    summary = {"has_config": True, "certificates": 0, "keys": 0, "excluded": 0}
    yield {"ok": True, "event": "start", **summary}
    for half in (BACKUP[:50_000], BACKUP[50_000:]):
        yield {"event": "chunk", "data": half}
    yield {"event": "end"}


class RunningCluster:
    """A cluster on its own event loop, because `ctl` blocks the test's thread."""

    def __init__(self, count: int) -> None:
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self.loop.run_forever)
        self._thread.start()
        self.cluster = self.do(self._make(count))

    async def _make(self, count: int) -> InMemoryServers:
        cluster = InMemoryServers(count)
        cluster.endpoints = [""] * count
        for number in range(count):
            await cluster.start(number)
            cluster.servers[number].streams.handlers["backup"] = _stream_backup
        return cluster

    def do(self, work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(DEADLINE_S)

    @property
    def endpoints(self) -> str:
        return ",".join(self.cluster.endpoints)

    def close(self) -> None:
        for server in self.cluster.servers:
            self.do(exit_service(server))
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()


class Terminal:
    """Runner for `ctl`. `out` is the stdout of the last command."""

    def __init__(self, capture: pytest.CaptureFixture[bytes], patch: pytest.MonkeyPatch) -> None:
        self._capture = capture
        self._patch = patch
        self.raw = b""
        self.error = ""

    @property
    def out(self) -> str:
        return self.raw.decode()

    @property
    def document(self) -> Any:
        return json.loads(self.raw)

    def run(self, *args: str, stdin: bytes = b"") -> int:
        self._patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = main(["ctl", *args])
        captured = self._capture.readouterr()
        self.raw, self.error = captured.out, captured.err.decode()
        return code

"""Clients that use a few keys of the KV store during faults, and a check of their history."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import AsyncIterator, Mapping, Sequence

from neuro.kvstore.client.client import Client
from neuro.kvstore.client_protocol.errors import ClientError, CompareFailed, KeyNotFound
from tests.support.linearizability import UNKNOWN_END, Operation, find_violation

KEYS = ("a", "b", "c")
OPERATIONS_PER_KEY_MAX = 400
"""Limit that keeps the linearizability search within 1 to 2 s. Its cost grows with concurrency."""


class History:
    """The KV operations of all test clients, timed with this process's monotonic clock in ns."""

    def __init__(
        self, seed: int, *, prefix: str = "", pause_s_max: float = 0.02, has_sessions: bool = True
    ) -> None:
        self.prefix = prefix
        self._has_sessions = has_sessions
        self._pause_s_max = pause_s_max
        self.operations: list[Operation] = []
        self.unknown_count = 0
        self._values = itertools.count(1)
        self._seed = seed
        self._operation_counts = dict.fromkeys(KEYS, 0)
        self._stop = asyncio.Event()

    @contextlib.asynccontextmanager
    async def record(self, clients: Sequence[Client]) -> AsyncIterator[None]:
        """Run operations through the clients until the block ends, and then close the clients."""
        workers = [asyncio.create_task(self._run_client(c, n)) for n, c in enumerate(clients)]
        try:
            yield
        finally:
            self._stop.set()
            await asyncio.gather(*workers)
            for client in clients:
                await client.close()

    def list_completed(self) -> list[Operation]:
        """Return the operations whose outcome is known."""
        return [operation for operation in self.operations if operation.end != UNKNOWN_END]

    async def _run_client(self, client: Client, number: int) -> None:
        """Run random puts, reads and compare-and-sets through `client`, and record them.

        Runs until `record` ends or a key reaches `OPERATIONS_PER_KEY_MAX`. `number` identifies
        the client and seeds its random generator.
        """
        rng = random.Random(f"{self._seed}-{number}")
        last = dict.fromkeys(KEYS, "")
        while not self._stop.is_set():
            key = rng.choice(KEYS)
            kind = rng.choice(("read", "read", "put", "cas"))
            if self._operation_counts[key] >= OPERATIONS_PER_KEY_MAX:
                return
            self._operation_counts[key] += 1
            value = "" if kind == "read" else str(next(self._values))
            if kind == "cas" and not last[key]:
                kind = "put"
            expected = last[key] if kind == "cas" else ""
            name = self.prefix + key
            operation = Operation(name, kind, time.monotonic_ns(), value=value, expected=expected)
            self.operations.append(operation)
            await self._perform(client, operation)
            if operation.kind == "read" and operation.result:
                last[key] = operation.result
            await asyncio.sleep(rng.uniform(0.0, self._pause_s_max))

    async def _perform(self, client: Client, operation: Operation) -> None:
        value, expected = operation.value.encode(), operation.expected.encode()
        write = client.write if self._has_sessions else client.call
        try:
            if operation.kind == "read":
                operation.result = (await client.get(operation.key))["value"].decode()
            elif operation.kind == "put":
                await write("put", key=operation.key, value=value)
            else:
                await write("cas", key=operation.key, value=value, expected=expected)
                operation.result = "ok"
        except KeyNotFound:
            operation.result = ""
        except CompareFailed:
            operation.result = "differs"
        except ClientError as error:
            if error.is_certain and operation.kind != "read":
                self.operations.remove(operation)
            self.unknown_count += 1
            return
        operation.end = time.monotonic_ns()

    def record_final_values(self, values: Mapping[str, str]) -> None:
        """Record the final value of each key as one additional read operation."""
        now = time.monotonic_ns()
        for key in KEYS:
            name = self.prefix + key
            found = values.get(name, "")
            self.operations.append(Operation(name, "read", now, now, result=found))

    def check(self) -> None:
        """Assert that the recorded history is linearizable."""
        key = find_violation(self.operations)
        operations = [operation for operation in self.operations if operation.key == key]
        assert key is None, f"seed {self._seed}: `{key}` is not linearizable: {operations}"

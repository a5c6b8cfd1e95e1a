"""Types of neuro._core.machine: a plain put, asked for, applied and answered."""

from collections.abc import Sequence
from typing import Any, Protocol, final

from neuro.cluster.kv.command_result import Outcome
from neuro.cluster.kv.state import State
from neuro.cluster.member.replica import Applied
from neuro.errors import NeuroCacheError
from neuro.raft import Entry

class _PutConnection(Protocol):
    """Who asked for a put."""

    is_over: bool

    def end_puts(self, answers: bytes, count: int) -> None: ...
    def end_write(self, number: int, result: Outcome) -> None: ...
    def refuse_write(self, number: int, error: NeuroCacheError) -> None: ...

class _PutGroup(Protocol):
    """Who counts puts under way."""

    def leave(self, count: int, payload_bytes: int) -> None: ...

@final
class PutRequest:
    """A client's put under way; the waiter of its own command."""

    group: _PutGroup | None
    @property
    def payload(self) -> bytes: ...
    @property
    def number(self) -> int: ...
    @property
    def connection(self) -> _PutConnection: ...
    def done(self) -> bool: ...
    def is_abandoned(self) -> bool: ...
    def set_result(self, applied: Applied[Outcome], /) -> None: ...
    def set_exception(self, error: NeuroCacheError, /) -> None: ...

@final
class PutResults(Sequence[Outcome]):
    """What a run of plain puts came to."""

    def __len__(self) -> int: ...
    def __getitem__(self, at: int) -> Outcome: ...  # type: ignore[override]

def make_put(message: dict[str, Any]) -> bytes | None: ...
def link_state(chain: bytes, index: int, term: int, payload: bytes, outcome: bytes) -> bytes: ...
def apply_put(state: State, index: int, term: int, payload: bytes) -> Outcome | None: ...
def apply_puts(state: State, entries: tuple[Entry, ...], start: int, stop: int) -> PutResults: ...
def split_puts(
    connection: _PutConnection, chunk: bytes, requests: list[PutRequest], room: int
) -> int: ...
def admit_puts(
    puts: list[Any],
    group: _PutGroup,
    taken: list[Any],
    count_max: int,
    bytes_max: int,
    overhead_bytes: int,
) -> tuple[int, int]: ...
def collect_payloads(commands: list[Any], bytes_max: int) -> list[bytes] | None: ...
def tell_puts(
    waiters: list[Any], start: int, stop: int, results: PutResults, at: int
) -> list[int]: ...

"""Types of neuro._core.rows: the rows of a snapshot that are many."""

from typing import final

from neuro.cluster.kv.revision_history import ChangeGroup, Record
from neuro.cluster.kv.state import State

@final
class GroupRows:
    """Groups of consecutive revisions."""

    def __init__(self, groups: tuple[ChangeGroup, ...]) -> None: ...
    def take(self, bytes_max: int) -> bytes: ...

@final
class KeyRows:
    """Keys with their records."""

    def __init__(self, runs: tuple[list[str], ...], records: dict[str, Record]) -> None: ...
    def take(self, bytes_max: int) -> bytes: ...

def read_groups(
    block: bytes, at: int, known: dict[str, Record | None], groups: list[ChangeGroup]
) -> int: ...
def read_keys(block: bytes, at: int, state: State, keys: list[str]) -> int: ...

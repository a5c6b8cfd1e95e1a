"""Dataclass decorator that is frozen for type checkers but not at run time.

A real frozen dataclass sets each field through a call, which makes construction four times as
expensive, and the core creates many entries and messages. Equality, hashing, `dataclasses.replace`
and `dataclasses.fields` work as usual.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, TypeVar

from neuro.util.invariants import check

if TYPE_CHECKING:
    from collections.abc import Callable
    from dataclasses import dataclass as dataclass  # noqa: PLC0414  (exported)
else:
    ClassT = TypeVar("ClassT")

    def dataclass(*, frozen: bool, slots: bool) -> Callable[[type[ClassT]], type[ClassT]]:
        """Return a decorator for a hashable, slotted dataclass that does not enforce `frozen`."""
        check(frozen and slots, "values are frozen and have slots")
        return dataclasses.dataclass(slots=True, unsafe_hash=True)

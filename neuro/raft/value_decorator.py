"""Frozen dataclasses that cost no more to make than plain ones.

Owns one decorator. To a type checker it is `dataclasses.dataclass`, so a write to a field is an
error there. At run time fields are not guarded: the guard sets each field of each new object
through a call, four times the cost of the object, and entries and messages are what the core
makes most of. Equality, hash, `replace` and `fields` are as ever.
"""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, TypeVar

from neuro.invariants import check

if TYPE_CHECKING:
    from collections.abc import Callable
    from dataclasses import dataclass as dataclass  # noqa: PLC0414  (exported)
else:
    ClassT = TypeVar("ClassT")

    def dataclass(*, frozen: bool, slots: bool) -> Callable[[type[ClassT]], type[ClassT]]:
        """As `dataclasses.dataclass(frozen=True, slots=True)`, unguarded."""
        check(frozen and slots, "values are frozen and have slots")
        return dataclasses.dataclass(slots=True, unsafe_hash=True)

"""The `record` decorator, for immutable dataclasses that are created on every request.

The type checker treats it as `dataclass`, so assigning to a field fails `make check`. Immutability
is not enforced at run time: a frozen dataclass sets each field through a function call, which took
1/9 of the time of a miss.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dataclasses import dataclass as record
else:
    import dataclasses

    def record(*, frozen: bool, slots: bool):
        """Return a dataclass decorator that makes a class hashable without the cost of `frozen`."""
        return dataclasses.dataclass(slots=slots, unsafe_hash=frozen)


__all__ = ["record"]

"""Records: dataclasses that nobody changes, made by the dozen for each request.

Owns the decorator `record`. To the type checker it is `dataclass` itself, so a record that is
written to does not pass `make check`. At run time nothing watches: a frozen dataclass sets each of
its fields through a function call, which was a ninth of the time that a miss takes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dataclasses import dataclass as record
else:
    import dataclasses

    def record(*, frozen: bool, slots: bool):
        """For `@record(frozen=True, slots=True)`: compared and hashed by its fields."""
        return dataclasses.dataclass(slots=slots, unsafe_hash=frozen)


__all__ = ["record"]

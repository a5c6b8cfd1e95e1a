"""The memory layout of a struct that Python reads or writes in bulk, such as an access record."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping


class Field(NamedTuple):
    """One field of a struct. `format` is a character of the `struct` module."""

    offset: int
    format: str
    item_count: int = 1

    @property
    def size(self) -> int:
        """The field's size in bytes."""
        return struct.calcsize(f"={self.item_count}{self.format}")


@dataclass(frozen=True, slots=True)
class Layout[Name: str]:
    """The size of a struct in bytes, and its fields. mypy checks the names of the fields."""

    size: int
    fields: Mapping[Name, Field]

    def select(self, *names: Name, as_bytes: Collection[Name] = ()) -> struct.Struct:
        """Return a format for whole structs that has only these fields, and skips the others.

        An array yields one value for each item. For example, `ACCESS.select("hash", "status")`
        unpacks the two halves of the hash and the status.

        Args:
            as_bytes: The selected fields that yield their bytes instead of numbers.

        Raises:
            ValueError: The names are not in the order of the struct.
        """
        text, end = "=", 0
        for name in names:
            field = self.fields[name]
            if field.offset < end:
                raise ValueError(f"the field `{name}` is out of order")
            items = f"{field.size}s" if name in as_bytes else f"{field.item_count}{field.format}"
            text += f"{field.offset - end}x{items}"
            end = field.offset + field.size
        return struct.Struct(f"{text}{self.size - end}x")

    def find_index(self, name: Name) -> int:
        """Return the index of a field's first item, in a struct whose items all have one size."""
        field = self.fields[name]
        return field.offset * field.item_count // field.size

    def describe_dtype(self) -> list[tuple[str, str, tuple[int, ...]]]:
        """Return the argument of `numpy.dtype` for a struct without padding."""
        return [
            (name, field.format, (field.item_count,) if field.item_count > 1 else ())
            for name, field in self.fields.items()
        ]

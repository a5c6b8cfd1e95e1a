"""Python values for the results of the Structured Field parser, zig/src/http/structured_fields.zig."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from neuro.abi.encoding import decode
from tests.support import abi


@dataclass(frozen=True, slots=True)
class Token:
    """An sf-token: an unquoted word, which is not the same as the string of the same letters."""

    text: str


@dataclass(frozen=True, slots=True)
class Date:
    """An sf-date: seconds since 1970, of either sign."""

    seconds: int


@dataclass(frozen=True, slots=True)
class DisplayString:
    """An sf-displaystring: Unicode text."""

    text: str


BareItem = int | Decimal | str | bytes | bool | Token | Date | DisplayString
Parameters = dict[str, BareItem]


@dataclass(frozen=True, slots=True)
class Item:
    """A value with its parameters."""

    value: BareItem
    parameters: Parameters


@dataclass(frozen=True, slots=True)
class InnerList:
    """A parenthesised list of items with parameters of its own."""

    items: tuple[Item, ...]
    parameters: Parameters


def parse_dictionary(value: bytes) -> dict[str, Item | InnerList] | None:
    """Parse a dictionary, or return None if it is invalid."""
    members = decode(abi.parse_structured_dictionary(value))
    return None if members is None else {each[0].decode(): _to_member(each) for each in members}


def parse_list(value: bytes) -> tuple[Item | InnerList, ...] | None:
    """Parse a list, or return None if it is invalid."""
    members = decode(abi.parse_structured_list(value))
    return None if members is None else tuple(map(_to_member, members))


def _to_member(member: Any) -> Any:
    _, (kind, payload), parameters = member
    named = {key.decode(): _to_bare_item(*value) for key, value, _ in parameters}
    if kind == "inner-list":
        return InnerList(tuple(map(_to_member, payload)), named)
    return Item(_to_bare_item(kind, payload), named)


def _to_bare_item(kind: str, payload: Any) -> Any:
    match kind:
        case "decimal":
            return Decimal(payload) / 1_000
        case "string":
            return payload.decode("ascii")
        case "token":
            return Token(payload.decode("ascii"))
        case "date":
            return Date(payload)
        case "display-string":
            return DisplayString(payload.decode("utf-8"))
    return payload

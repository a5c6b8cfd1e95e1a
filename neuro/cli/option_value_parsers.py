"""Value parsers for the `parser=` argument of typer's options and arguments."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import typer

from neuro.errors import UnitError
from neuro.util.units import Address, complete_address, format_duration_ms, parse_duration_ms

if TYPE_CHECKING:
    from collections.abc import Callable


def parser_for(parse: Callable[[str], Any], name: str = "text") -> Callable[[Any], Any]:
    """Adapt a parser of `neuro.util.units`. Help shows `name` as the type of an argument."""

    def convert(value: Any) -> Any:
        try:
            # Typer also passes default values, which are already parsed.
            return parse(value) if isinstance(value, str) else value
        except UnitError as error:
            raise typer.BadParameter(error.message) from error

    convert.__name__ = name
    return convert


class _DefaultDuration(int):
    def __str__(self) -> str:
        return format_duration_ms(int(self))


def duration(text: str) -> int:
    """Return a default duration in milliseconds, which help shows with its unit."""
    return _DefaultDuration(parse_duration_ms(text))


def duration_ms(value: str | int) -> int:
    """Parse a duration such as `30s` into milliseconds."""
    return int(parser_for(parse_duration_ms)(value))


def _parse_whole_number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 19 or int(text) >= 1 << 63:
        raise typer.BadParameter(f"expected a non-negative integer, got `{text}`")
    return int(text)


def parse_destination(text: str) -> Address:
    """Parse an address to connect to. The resolver raises `UnicodeError` for names like `a..b`."""
    destination = complete_address(text)
    try:
        destination.host.encode("idna")
    except UnicodeError as error:
        raise typer.BadParameter(
            f"invalid host name `{destination.host}`: expected labels of 1 to 63 characters"
        ) from error
    return destination


duration_ms.__name__ = "duration"
whole_number = parser_for(_parse_whole_number, "int")
address = parser_for(parse_destination, "address")

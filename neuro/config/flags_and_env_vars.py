"""Translation of `serve` flags and environment variables to settings."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.schema import OPTIONS

if TYPE_CHECKING:
    from collections.abc import Mapping

KNOWN_VARIABLES: Final = {option.environment_name: option.path for option in OPTIONS}
_FLAGS: Final = {option.flag: option.path for option in OPTIONS}


class Argument(NamedTuple):
    """The unparsed value of an option, and the flag or variable that set it."""

    text: str
    source: str


def resolve_arguments(
    flags: Mapping[str, str], environ: Mapping[str, str]
) -> tuple[dict[str, Argument], dict[str, Argument]]:
    """Return the values from the environment and those from the flags, each by option path."""
    return _resolve(environ, KNOWN_VARIABLES), _resolve(flags, _FLAGS)


def _resolve(texts: Mapping[str, str], paths: Mapping[str, str]) -> dict[str, Argument]:
    return {path: Argument(texts[name], name) for name, path in paths.items() if name in texts}

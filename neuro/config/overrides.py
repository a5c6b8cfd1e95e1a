"""Translation of `serve` flags and environment variables to settings."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.schema import OPTIONS
from neuro.errors import UnitError

if TYPE_CHECKING:
    from collections.abc import Mapping

KNOWN_VARIABLES: Final = {option.environment_name: option.path for option in OPTIONS}
SET_FLAG: Final = "--set"
SITE_FLAG: Final = "--site"
_FLAGS: Final = {option.flag: option.path for option in OPTIONS if option.flag}


class Argument(NamedTuple):
    """The unparsed value of an option, and the flag or variable that set it."""

    text: str
    source: str


def resolve_arguments(
    flags: Mapping[str, str], environ: Mapping[str, str]
) -> tuple[dict[str, Argument], dict[str, Argument]]:
    """Return the values from the environment and those from the flags, each by option path.

    `flags` is described in `load_config`. The paths from `--set` may be unknown.
    """
    assigned = {
        path: Argument(text, SET_FLAG)
        for path, text in flags.items()
        if path not in _FLAGS and path != SITE_FLAG
    }
    return _resolve(environ, KNOWN_VARIABLES), _resolve(flags, _FLAGS) | assigned


def render_sites(flags: Mapping[str, str], rules: str = "") -> str:
    """Return the `[[site]]` tables that the `--site HOST=ORIGIN` flags stand for.

    Args:
        rules: TOML to append to each site.

    Raises:
        UnitError: A value lacks its host or its origin.
    """
    tables = []
    for text in flags[SITE_FLAG].split("\n") if SITE_FLAG in flags else ():
        hosts, _, origin = text.partition("=")
        if not hosts or not origin or not text.isprintable():
            raise UnitError(
                f"invalid `{SITE_FLAG}` value `{text}`: expected HOST=ORIGIN", text=text
            )
        names, origins = (
            json.dumps(each, ensure_ascii=False) for each in (hosts.split(","), [origin])
        )
        tables.append(f"\n[[site]]\nhosts = {names}\norigins = {origins}\n{rules}")
    return "".join(tables)


def _resolve(texts: Mapping[str, str], paths: Mapping[str, str]) -> dict[str, Argument]:
    return {path: Argument(texts[name], name) for name, path in paths.items() if name in texts}

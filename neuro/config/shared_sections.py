"""Separates the shared sections of a configuration text from its node settings.

The functions work on the text, to keep its comments, and do not parse ordinary sites, of which
there may be thousands. They expect valid TOML.
"""

from __future__ import annotations

import functools
import json
import re
import tomllib
from typing import TYPE_CHECKING, Any, Final

from neuro.config.key_lines import has_multiline_strings, split_statements
from neuro.config.revision import SHARED_SECTIONS, hash_bytes, is_shared
from neuro.config.schema import SECTIONS
from neuro.config.sites.site_loader import split_sites

if TYPE_CHECKING:
    from neuro.config.key_lines import KeyPath

_OTHER_HEADER: Final = re.compile(r"\n[ \t]*\[(?!\[?site[.\]])")
_EMPTY_SECTION: Final = re.compile(rf"\n\[(?:{'|'.join(SHARED_SECTIONS)})\].*(?=\n\[|\Z)")


def extract_shared(text: str, *, keeps_line_numbers: bool = False) -> tuple[str, list[str]]:
    """Return `text` without its node settings, and the names of those settings.

    Unknown sections stay, so that validation reports them.

    Raises:
        TOMLDecodeError: A part that had to be parsed is invalid.
    """
    pieces = [text] if has_multiline_strings(text) else split_sites(text)
    removed: list[str] = []
    for index, piece in enumerate(pieces):
        if index and not _OTHER_HEADER.search(piece):
            continue
        wanted = tomllib.loads(piece)
        removed += _remove_node_settings(wanted)
        statements = split_statements(piece)
        if index + 1 < len(pieces):  # A comment at the end describes the next site.
            *statements, (_, last) = split_statements(f"{piece}[[site]]")
            statements.append(((), last.removesuffix("[[site]]")))
        pieces[index] = "".join(
            "\n" * lines.count("\n") * keeps_line_numbers if _is_node_setting(path) else lines
            for path, lines in statements
        )
        if _drop_empty(tomllib.loads(pieces[index])) != _drop_empty(wanted):
            import tomlkit  # noqa: PLC0415 (only for escapes in keys, or an inline `cache` table)

            pieces[index] = tomlkit.dumps(wanted)
    return "".join(pieces), removed


@functools.lru_cache(maxsize=3)  # The node's file, the active revision and the next one.
def digest_settings(text: str) -> str:
    """Hash a text without its comment lines, blank lines and indentation; empty if none is left."""
    if has_multiline_strings(text):
        try:
            document = _drop_empty(tomllib.loads(text))
        except tomllib.TOMLDecodeError:
            return hash_bytes(text.encode())
        content = json.dumps(document, default=str) if document else ""
    else:
        lines = (line.strip(" \t\r") for line in text.split("\n"))
        content = "".join(f"\n{line}" for line in lines if line and not line.startswith("#"))
        content = _EMPTY_SECTION.sub("", content)
    return content and hash_bytes(content.encode())


def _is_node_setting(path: KeyPath) -> bool:
    return bool(path) and path[0] in SECTIONS and not is_shared(".".join(path[:2]))


def _remove_node_settings(document: dict[str, Any]) -> list[str]:
    tables = {name: table for name, table in document.items() if isinstance(table, dict)}
    paths = [
        (name, key) for name in tables for key in tables[name] if _is_node_setting((name, key))
    ]
    for name, key in paths:
        del tables[name][key]
    return [".".join(path) for path in paths]


def _drop_empty(document: dict[str, Any]) -> dict[str, Any]:
    return {name: table for name, table in document.items() if table != {}}

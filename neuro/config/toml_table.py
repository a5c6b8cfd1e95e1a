"""Reader that converts nested TOML tables into the dataclasses declared with `option`.

It collects all errors, each with its file and line, instead of stopping at the first.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Protocol

from neuro.config.option_declaration import Option, accepts_single, keys_of, subtables_of
from neuro.config.value_types import ArrayType, describe_toml_type
from neuro.errors import UnitError

TABLES_MAX = 1_000
PathResolver = Callable[[Path], Path]
"""Function that resolves a path, as written in the configuration, to a local file."""
_ERROR_LOCATION = re.compile(r"[^`'\"\n]*?:\d+(?=: )")


class KeyLocator(Protocol):
    """Function that returns the location of a key as `FILE:LINE`, for error messages."""

    def __call__(self, *path: str) -> str: ...


class TableReader:
    """Converter from TOML tables to dataclasses. It collects errors with their file and line."""

    def __init__(self, where: KeyLocator, locate: PathResolver) -> None:
        self._where = where
        self._locate = locate
        self.errors: list[str] = []

    def read_array(
        self, table_type: type[Any], value: object, *path: str, count_max: int = TABLES_MAX
    ) -> tuple[Any, ...]:
        """Convert the array of tables at `path` into a tuple of `table_type` instances.

        Items that are already instances are kept. Invalid items are omitted, and their errors are
        recorded.
        """
        kinds = (dict, table_type)
        if not isinstance(value, list) or not all(isinstance(item, kinds) for item in value):
            name = _path_without_indices(path)
            self.add_error(path, f"expected an array of tables; write `[[{name}]]` above its keys")
            return ()
        if len(value) > count_max:
            self.add_error(
                path, f"too many entries: found {len(value)}, expected at most {count_max}"
            )
            return ()
        found = [
            self.read(table_type, item, *path, str(index)) if isinstance(item, dict) else item
            for index, item in enumerate(value)
        ]
        return tuple(item for item in found if item is not None)

    def read(self, table_type: type[Any], value: Mapping[str, Any], *path: str) -> Any:
        """Convert one table into a `table_type` instance, or record its errors and return None."""
        count = len(self.errors)
        keys = keys_of(table_type)
        inner = subtables_of(table_type)
        values: dict[str, Any] = {}
        for name, item in value.items():
            at = (*path, name)
            if name in keys:
                self._read_key(keys[name], item, values, *at)
            elif name in inner:
                inner_type, is_array = inner[name]
                if is_array and isinstance(item, dict) and accepts_single(table_type, name):
                    values[name] = (self.read(inner_type, item, *at),)
                elif is_array:
                    values[name] = self.read_array(inner_type, item, *at)
                elif isinstance(item, dict):
                    values[name] = self.read(inner_type, item, *at)
                else:
                    self.add_error(at, f"expected a table, found {describe_toml_type(item)}")
            else:
                near = difflib.get_close_matches(name, [*keys, *inner], n=1, cutoff=0.6)
                hint = f"; did you mean `{near[0]}`?" if near else ""
                if reason := getattr(table_type, "KEY_HINTS", {}).get(name):
                    hint = f"; {reason}"
                self.errors.append(f"{self._where(*at)}: unknown key `{format_key_path(at)}`{hint}")
        for key in keys.values():
            if key.is_required and key.key not in value:
                self.add_error((*path, key.key), "required key is missing", at=path)
        if len(self.errors) > count:
            return None
        instance = table_type(**values)
        for name, reason in _find_errors(instance):
            self.add_error((*path, *_as_written(value, name.split("."))), reason)
        return instance if len(self.errors) == count else None

    def add_error(self, path: tuple[str, ...], reason: str, *, at: tuple[str, ...] = ()) -> None:
        """Record an error for the key at `path`. If `at` is given, report the line of that key."""
        self.errors.append(f"{self._where(*(at or path))}: {format_key_path(path)}: {reason}")

    def _read_key(self, key: Option, item: object, values: dict[str, Any], *path: str) -> None:
        try:
            value = key.kind.parse_toml(item)
        except UnitError as error:
            self.add_error(path, error.message)
            return
        if (error_text := key.check_range(value)) is not None:
            self.add_error(path, error_text)
            return
        if isinstance(key.kind, ArrayType) and len(set(value)) != len(value):
            self.add_error(path, "the list has a duplicate item; remove it")
            return
        if key.kind.is_path:
            value = self._locate(value)
        values[key.attribute] = value


def hide_error_details(error: str) -> str:
    """Return only the `FILE:LINE` of a configuration error, whose text may quote any value."""
    location = _ERROR_LOCATION.match(error)
    text = "invalid configuration; see `neurocache config validate` or the node's log"
    return f"{location[0]}: {text}" if location else text


def _find_errors(instance: Any) -> Iterator[tuple[str, str]]:
    """Yield (key, message) from the table's own validation methods, if it has any."""
    for method in ("find_condition_errors", "find_errors"):
        yield from getattr(instance, method, tuple)()


def _as_written(table: object, path: list[str]) -> Iterator[str]:
    """Yield the parts of `path`, without the index of a table that is not written as an array."""
    for part in path:
        if isinstance(table, dict) and part.isdecimal():
            continue
        yield part
        if isinstance(table, dict):
            table = table.get(part)
        elif isinstance(table, list):
            table = table[int(part)]


def _path_without_indices(path: tuple[str, ...]) -> str:
    """Return a dotted path without array indices, such as `site.key.query`."""
    return ".".join(part for part in path if not part.isdecimal())


def format_key_path(path: tuple[str, ...]) -> str:
    """Return a dotted path with 1-based array indices, such as `site[1].key.query`."""
    text = ""
    for part in path:
        if part.isdecimal() and text:
            text += f"[{int(part) + 1}]"
        else:
            text += f".{part}" if text else part
    return text

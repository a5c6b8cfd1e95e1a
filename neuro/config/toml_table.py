"""Tables of the configuration file that repeat or stand inside others: their fields, their reader.

Owns the field functions that give a dataclass its keys, and one reader that turns a TOML table into
such a dataclass while it collects every fault. Knows no particular table.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Protocol

from neuro.config.aliases import RENAMED_KEYS, Diagnostics, resolve_aliases
from neuro.config.option import Option, keys_of, subtables_of
from neuro.config.value_types import ArrayKind, toml_name
from neuro.errors import UnitError

TABLES_MAX = 1_000
Locate = Callable[[Path], Path]
"""From a path as it is written to the file that is meant."""


class Where(Protocol):
    """The place of a key in the file, for people."""

    def __call__(self, *path: str) -> str: ...


class TableReader:
    """Reads tables of one file, and collects their faults as `FILE:LINE: KEY: what and why`."""

    def __init__(self, where: Where, locate: Locate) -> None:
        self._where = where
        self._locate = locate
        self.diagnostics = Diagnostics()
        self.faults = self.diagnostics.errors

    def read_array(
        self, table_type: type[Any], value: object, *path: str, count_max: int = TABLES_MAX
    ) -> tuple[Any, ...]:
        """The tables of `[[path]]`, of which some may be read already; faulty ones are left out,
        their faults noted."""
        kinds = (dict, table_type)
        if not isinstance(value, list) or not all(isinstance(item, kinds) for item in value):
            name = _generic(path)
            self.fault(path, f"expected an array of tables; write `[[{name}]]` above its keys")
            return ()
        if len(value) > count_max:
            self.fault(path, f"too many entries: found {len(value)}, expected at most {count_max}")
            return ()
        found = [
            self.read(table_type, item, *path, str(index)) if isinstance(item, dict) else item
            for index, item in enumerate(value)
        ]
        return tuple(item for item in found if item is not None)

    def read(self, table_type: type[Any], value: Mapping[str, Any], *path: str) -> Any:
        """The table as an object of its type, or None where it has faults."""
        count = len(self.faults)
        keys = keys_of(table_type)
        inner = subtables_of(table_type)
        values: dict[str, Any] = {}
        prefix = _current_prefix(_generic(path))
        settings = resolve_aliases(
            {prefix + name: item for name, item in value.items()},
            self.diagnostics,
            lambda written: self._where(*path, written.removeprefix(prefix)),
        )
        for current, (item, written) in settings.items():
            name, at = current.removeprefix(prefix), (*path, written.removeprefix(prefix))
            if name in keys:
                self._read_key(keys[name], item, values, *at)
            elif name in inner:
                inner_type, is_array = inner[name]
                if is_array:
                    values[name] = self.read_array(inner_type, item, *at)
                elif isinstance(item, dict):
                    values[name] = self.read(inner_type, item, *at)
                else:
                    self.fault(at, f"expected a table, found {toml_name(item)}")
            else:
                near = difflib.get_close_matches(name, [*keys, *inner], n=1, cutoff=0.6)
                hint = f"; did you mean `{near[0]}`?" if near else ""
                self.faults.append(f"{self._where(*at)}: unknown key `{_dotted(at)}`{hint}")
        for key in keys.values():
            if key.is_required and prefix + key.key not in settings:
                self.fault((*path, key.key), "required key is missing", at=path)
        if len(self.faults) > count:
            return None
        made = table_type(**values)
        for name, reason in _find_faults(made):
            self.fault((*path, name), reason)
        return made if len(self.faults) == count else None

    def fault(self, path: tuple[str, ...], reason: str, *, at: tuple[str, ...] = ()) -> None:
        """Notes a fault of the key at `path`."""
        self.faults.append(f"{self._where(*(at or path))}: {_dotted(path)}: {reason}")

    def _read_key(self, key: Option, item: object, values: dict[str, Any], *path: str) -> None:
        try:
            value = key.kind.parse_toml(item)
        except UnitError as error:
            self.fault(path, error.message)
            return
        if (error_text := key.check_range(value)) is not None:
            self.fault(path, error_text)
            return
        if isinstance(key.kind, ArrayKind) and len(set(value)) != len(value):
            self.fault(path, "the list has a duplicate item; remove it")
            return
        if key.kind.is_path:
            value = self._locate(value)
        values[key.attribute] = value


def _find_faults(made: Any) -> Iterator[tuple[str, str]]:
    """What a table says of keys that do not go together, if it checks that."""
    check = getattr(made, "find_faults", None)
    if check is not None:
        yield from check()


def _generic(path: tuple[str, ...]) -> str:
    """`site.key.query`, of whichever site."""
    return ".".join(part for part in path if not part.isdecimal())


def _current_prefix(table_path: str) -> str:
    """Return the current name of a table, followed by a dot."""
    return f"{RENAMED_KEYS[table_path].path if table_path in RENAMED_KEYS else table_path}."


def _dotted(path: tuple[str, ...]) -> str:
    """`site[1].key.query`, counted as people count."""
    text = ""
    for part in path:
        if part.isdecimal() and text:
            text += f"[{int(part) + 1}]"
        else:
            text += f".{part}" if text else part
    return text

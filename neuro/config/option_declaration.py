"""Declaration of configuration options, for node sections and site tables alike.

A section or table is a frozen dataclass whose fields are declared with `option`. The parsers, the
command-line flags, the environment variables and the reference page are all derived from these
declarations. Options of site tables can be set only in a file.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

if TYPE_CHECKING:
    from neuro.config.value_types import ValueType

T = TypeVar("T")
Values = Mapping[str, Any]
"""Parsed option values, indexed by their dotted name, such as `origin.url`."""
COMMON: Final = {
    "Site": (
        "origin.url",
        "edge.bind",
        "https.certificates",
        "https.redirect",
        "edge.trusted_proxies",
    ),
    "Node": (
        *("node.cache_size", "node.memory", "node.data_dir", "edge.threads", "node.insecure"),
        *("admin.bind", "objects.token_file", "objects.local_writes"),
    ),
    "Logs": ("log.level", "log.access", "log.access_file"),
    "Cluster": (
        *("node.id", "node.region", "zone.name", "cluster.peers", "cluster.join"),
        *("cluster.raft_bind", "cluster.client_bind", "sharing.content_bind", "cluster.enabled"),
    ),
}
"""The options that have their own flag, by topic. All others are set with `--set`."""
COMMON_PATHS: Final = tuple(path for paths in COMMON.values() for path in paths)


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """Name, type, default, range and documentation of one configuration key."""

    section: str = ""
    """Name of the node section, such as `edge`. Empty for a key of a site table."""
    key: str
    """Name in the file. Defaults to the attribute name without the suffix `_ms`."""
    attribute: str = ""
    """Name of the dataclass field that holds the value."""
    kind: ValueType
    help: str
    reason: str
    """Rationale for the default, shown on the reference page."""
    default: Any
    default_text: str
    """Description of the default, if the value alone does not explain it."""
    is_required: bool
    """Whether a site table must contain the key."""
    minimum: int | None
    """Inclusive lower bound, in the unit of the value: a count, bytes or milliseconds."""
    maximum: int | None
    derive: Callable[[Values], Any] | None
    """Function that computes the default of a node option from earlier options."""
    flag: str
    """Command-line flag of a node option, if it has one. `--no-NAME` sets it to false."""
    variable: str
    """Name of the environment variable, if it differs from the derived one."""

    @property
    def path(self) -> str:
        """Dotted name of a node option: `section.key`."""
        return f"{self.section}.{self.key}"

    @property
    def environment_name(self) -> str:
        """Name of the environment variable: `NEUROCACHE_` plus the flag, or else the path."""
        name = self.flag.removeprefix("--") or self.path
        return self.variable or "NEUROCACHE_" + name.replace("-", "_").replace(".", "_").upper()

    def format(self, value: Any) -> str:
        """Return `value` in configuration syntax, or `none` if it is None."""
        return "none" if value is None else self.kind.format(value)

    def check_range(self, value: Any) -> str | None:
        """Return an error message if `value` is outside the allowed range, otherwise None."""
        low, high = self.minimum, self.maximum
        if (low is None or value >= low) and (high is None or value <= high):
            return None
        if high is None:
            expected = f"at least {self.kind.format(low)}"
        elif low is None:
            expected = f"at most {self.kind.format(high)}"
        else:
            expected = f"{self.kind.format(low)} to {self.kind.format(high)}"
        return f"`{self.format(value)}` is out of range: expected {expected}"


def option(
    kind: ValueType,
    text: str,
    *,
    reason: str = "",
    default: Any = None,
    default_text: str = "",
    key: str = "",
    is_required: bool = False,
    flag: str = "",
    minimum: int | None = None,
    maximum: int | None = None,
    derive: Callable[[Values], Any] | None = None,
    variable: str = "",
) -> Any:
    """Declare a dataclass field as a configuration option with the help text `text`.

    The other arguments are described in `Option`. `default` is also the default of the field,
    except that a field with only `derive` has none.
    """
    declared = Option(
        key=key,
        kind=kind,
        help=text,
        reason=reason,
        default=default,
        default_text=default_text,
        is_required=is_required,
        minimum=minimum,
        maximum=maximum,
        derive=derive,
        flag=flag,
        variable=variable,
    )
    if derive is not None and default is None:
        return dataclasses.field(metadata={"option": declared})
    return dataclasses.field(default=default, metadata={"option": declared})


def table(table_type: type[Any]) -> Any:
    """Declare a dataclass field as a nested TOML table."""
    return dataclasses.field(default=table_type(), metadata={"table": table_type})


def tables(table_type: type[Any], *, allows_single: bool = False) -> Any:
    """Declare a dataclass field as a nested array of TOML tables, stored as a tuple.

    With `allows_single`, one table may be written without the array around it.
    """
    return dataclasses.field(default=(), metadata={"tables": table_type, "single": allows_single})


def accepts_single(table_type: type[Any], name: str) -> bool:
    """Whether the array of tables `name` may be written as one table."""
    return bool(table_type.__dataclass_fields__[name].metadata["single"])


def _cache_by_type(function: Callable[[type[Any]], T]) -> Callable[[type[Any]], T]:
    """Memoize a schema lookup, which is repeated for every table of thousands of sites."""
    return cast("Callable[[type[Any]], T]", functools.cache(function))


@_cache_by_type
def keys_of(table_type: type[Any]) -> Mapping[str, Option]:
    """Return the options of a section or table, indexed by their key in the file."""
    options = {}
    for item in dataclasses.fields(table_type):
        if (declared := item.metadata.get("option")) is not None:
            key = declared.key or item.name.removesuffix("_ms")
            options[key] = dataclasses.replace(declared, key=key, attribute=item.name)
    return options


@_cache_by_type
def subtables_of(table_type: type[Any]) -> Mapping[str, tuple[type[Any], bool]]:
    """Return the nested tables of a table as `{name: (dataclass, is_array)}`."""
    found = {}
    for item in dataclasses.fields(table_type):
        for kind in ("table", "tables"):
            if kind in item.metadata:
                found[item.name] = (item.metadata[kind], kind == "tables")
    return found

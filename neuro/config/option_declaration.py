"""Declaration of configuration options, for node sections and site tables alike.

A section or table is a frozen dataclass whose fields are declared with `option`. The parsers, the
command-line flags, the environment variables and the reference page are all derived from these
declarations. Options of site tables can be set only in a file.

Each option declares whether its value is public, each member of a site declares its `CacheEffect`,
and each option that names a file of the cluster configuration declares its `FileUse`. None of them
has a default: a missing declaration raises `TypeError` when the server is imported.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, cast

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.config.value_types import ValueType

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
HIDDEN: Final = "(hidden)"
"""The replacement of a value that is not public."""


class CacheEffect(Enum):
    """What a setting or a kind of rule changes about a site's cached responses."""

    NONE = auto()
    """Nothing: it applies to each request or at delivery, also for a hit."""
    CACHEABILITY = auto()
    """Which requests use the cache."""
    STORED_RESPONSE = auto()
    """The cache key, the stored response or its TTL."""
    ORIGIN_REQUEST = auto()
    """The request that an origin receives, and therefore its response."""
    ORIGIN_CONNECTION = auto()
    """Which server receives the request, and how. Nodes that share objects may differ in it."""


class FileUse(NamedTuple):
    """How a node uses the file that an option names."""

    read_by: Literal["rules", "reload", "watcher"]
    """`rules` if the content is compiled into a site's rules, `reload` if a reload applies it in
    another way, and `watcher` if the node applies new content without a reload.
    """
    is_secret: bool


class FormattedValue(NamedTuple):
    """The value of a setting in configuration syntax, and whether anyone may see it."""

    text: str
    is_public: bool

    @property
    def public_text(self) -> str:
        """The text if it is public, and otherwise `HIDDEN`."""
        return self.text if self.is_public else HIDDEN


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
    file: FileUse | None
    is_public: bool
    """Whether callers without the node's token may see the value. False if it can contain a
    credential or personal data, as a header value, a query or a URL path can.
    """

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

    def describe(self, value: Any) -> FormattedValue:
        """Format `value` for a report. The default is always public, because it is documented."""
        return FormattedValue(self.format(value), self.is_public or value == self.default)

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
    is_public: bool,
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
    file: FileUse | None = None,
    effect: CacheEffect | None = None,
) -> Any:
    """Declare a dataclass field as a configuration option with the help text `text`.

    The other arguments are described in `Option`. `default` is also the default of the field,
    except that a field with only `derive` has none. `effect` is required in a site.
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
        file=file,
        is_public=is_public,
    )
    metadata = {"option": declared, "effect": effect}
    if derive is not None and default is None:
        return dataclasses.field(metadata=metadata)
    return dataclasses.field(default=default, metadata=metadata)


def table(table_type: type[Any], effect: CacheEffect | None = None) -> Any:
    """Declare a dataclass field as a nested TOML table. `effect` is required in a site."""
    return dataclasses.field(default=table_type(), metadata={"table": table_type, "effect": effect})


def tables(
    table_type: type[Any], effect: CacheEffect | None = None, *, allows_single: bool = False
) -> Any:
    """Declare a dataclass field as a nested array of TOML tables, stored as a tuple.

    With `allows_single`, one table may be written without the array around it. `effect` is
    required in a site.
    """
    metadata = {"tables": table_type, "single": allows_single, "effect": effect}
    return dataclasses.field(default=(), metadata=metadata)


def accepts_single(table_type: type[Any], name: str) -> bool:
    """Whether the array of tables `name` may be written as one table."""
    return bool(table_type.__dataclass_fields__[name].metadata["single"])


def _cache_by_type[T](function: Callable[[type[Any]], T]) -> Callable[[type[Any]], T]:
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


def select_by_effect(table_type: type[Any], *effects: CacheEffect) -> tuple[str, ...]:
    """Return the names of the fields that declare one of `effects`.

    Raises:
        TypeError: A field declares no effect.
    """
    declared = {item.name: item.metadata.get("effect") for item in dataclasses.fields(table_type)}
    for name, effect in declared.items():
        if effect is None:
            raise TypeError(f"`{table_type.__name__}.{name}` must declare its `CacheEffect`")
    return tuple(name for name, effect in declared.items() if effect in effects)


def get_file_use(declared: Option) -> FileUse:
    """Return the declared use of an option that names a file.

    Raises:
        TypeError: The option declares none.
    """
    if declared.file is None:
        raise TypeError(f"the option `{declared.key}` must declare its `FileUse`")
    return declared.file


def collect_file_keys(table_type: type[Any]) -> dict[str, FileUse]:
    """Return the dotted keys that name a file in a table and its nested tables.

    Raises:
        TypeError: Such an option does not declare its use.
    """
    options = keys_of(table_type).items()
    found = {key: get_file_use(each) for key, each in options if each.kind.is_path}
    for name, (inner, _) in subtables_of(table_type).items():
        found |= {f"{name}.{key}": use for key, use in collect_file_keys(inner).items()}
    return found


def find_files(values: Any, key: str, prefix: str = "") -> Iterator[tuple[str, Path]]:
    """Yield the setting and the path of each file that a dotted key names in a parsed table.

    A setting includes the position in each array, counted from 1, as in `route.2.tls_ca_file`.
    """
    name, _, rest = key.partition(".")
    if not rest:
        if (file := getattr(values, keys_of(type(values))[name].attribute)) is not None:
            yield prefix + name, file
    elif isinstance(inner := getattr(values, name), tuple):
        for position, each in enumerate(inner, 1):
            yield from find_files(each, rest, f"{prefix}{name}.{position}.")
    else:
        yield from find_files(inner, rest, f"{prefix}{name}.")

"""Loader for the `[[site]]` tables of a configuration file.

It parses and caches each site separately, so that reloading thousands of sites is fast. It also
adds the default site for `--origin`, and formats sites for display and for the reference page.
"""

from __future__ import annotations

import functools
import json
import os
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neuro.config.option_declaration import FormattedValue, Option, keys_of, subtables_of
from neuro.config.sites.conditions import Conditions, ResponseConditions
from neuro.config.sites.origins import RouteRule
from neuro.config.sites.recipe_merge import (
    PLACEHOLDER_KEYS,
    expand_site,
    is_recipe_rule,
    trace_rule,
)
from neuro.config.sites.schema import DEFAULT_HOST, SiteConfig, find_site_conflicts
from neuro.config.sites.site_value_types import OriginEntry
from neuro.config.toml_table import KeyLocator, PathResolver, TableReader

if TYPE_CHECKING:
    from neuro.config.value_types import ValueType

SITES_KEY = "site"
SITES_MAX = 50_000
FILE_KEY_PATTERN = re.compile(r"file(?<![a-z]file)\b")
"""Matches every site key that references a file, with few false positives."""
_SITE_HEADER = "\n[[site]]"
_STRING_ARRAY = r'(\["[!#-\[\]-~]*"(?:, "[!#-\[\]-~]*")*\])'  # Valid as both TOML and JSON.
_COMMON_PREFIX = re.compile(rf"\[\[site\]\]\nhosts = {_STRING_ARRAY}\norigins = {_STRING_ARRAY}\n")
_RULES_CACHE_SIZE = 256
"""Number of cached rule texts. Large configurations are generated from a few templates."""
_DEFAULT_SITE = SiteConfig()
_RULE_TABLES = subtables_of(SiteConfig).keys()
_PRIVATE_NOTE = "[Not public](../guides/operations/security.md#settings-that-are-not-public)"
DEFAULT_TITLE = "default"
"""Name of the site that `origin.url` defines."""


class _SiteReader(TableReader):
    """Reader that expands recipes, and accepts the site of `origin.url`, which has no hosts."""

    def read(self, table_type: type[Any], value: Mapping[str, Any], *path: str) -> Any:
        if table_type is not SiteConfig:
            return super().read(table_type, value, *path)
        if value.get("name") == DEFAULT_TITLE and value.keys().isdisjoint(PLACEHOLDER_KEYS):
            rules = self.read(SiteConfig, {**value, **PLACEHOLDER_KEYS}, *path)
            return rules and replace(rules, hosts=(), origins=())
        own = super().read(SiteConfig, value, *path)
        if own is None or (site := expand_site(own, value)) is own:
            return own
        errors = list(site.find_errors())
        for key, reason in errors:
            self.add_error((*path, *key.split(".")), f"together with the recipe: {reason}")
        return None if errors else site


def split_sites(text: str) -> list[str]:
    """Split a configuration into the text before the first `[[site]]` and one piece per site."""
    first, *others = f"\n{text}".split(_SITE_HEADER)
    pieces = [f"{first}\n"[1:], *(f"{_SITE_HEADER[1:]}{piece}\n" for piece in others)]
    pieces[-1] = pieces[-1][:-1]
    return pieces


def parse_text(text: str) -> tuple[dict[str, Any], str]:
    """Parse a configuration, reusing the `SiteConfig` of each site whose text is unchanged.

    Returns:
        The TOML document, in which a site is either a `SiteConfig` or still a table, and the text
        with each such `SiteConfig` replaced by blank lines.

    Raises:
        TOMLDecodeError: The text is not valid TOML.
    """
    pieces = split_sites(text)
    known = [None, *map(_parse_single_site, pieces[1:])]
    rest = "".join(
        piece if site is None else "\n" * piece.count("\n")
        for piece, site in zip(pieces, known, strict=True)
    )
    try:
        # A piece that is not valid TOML by itself may have been split inside a string.
        separate = [tomllib.loads(p) for p, site in zip(pieces, known, strict=True) if site is None]
        document = tomllib.loads(rest)
    except tomllib.TOMLDecodeError:
        return tomllib.loads(text), text
    if SITES_KEY in separate[0] or any(len(each[SITES_KEY]) != 1 for each in separate[1:]):
        return tomllib.loads(text), text
    if len(pieces) > 1:
        unread = iter(document.get(SITES_KEY, ()))
        document[SITES_KEY] = [site or next(unread) for site in known[1:]]
    return document, rest


@functools.lru_cache(maxsize=SITES_MAX)
def _parse_single_site(text: str) -> SiteConfig | None:
    """Parse the text of one site.

    Returns None if the text names a file, contains another section or has an error.
    """
    if FILE_KEY_PATTERN.search(text):
        return None
    prefix = _COMMON_PREFIX.match(text)
    try:
        document = _parse_rules(text[prefix.end() :]) if prefix else tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return None
    if len(document) != 1 or len(document[SITES_KEY]) != 1:
        return None
    site_keys = {"hosts": json.loads(prefix[1]), "origins": json.loads(prefix[2])} if prefix else {}
    reader = _SiteReader(lambda *_: "", lambda _: Path(os.devnull, "none"))
    site: SiteConfig | None = reader.read(SiteConfig, document[SITES_KEY][0] | site_keys, SITES_KEY)
    return site


@functools.lru_cache(maxsize=_RULES_CACHE_SIZE)
def _parse_rules(text: str) -> dict[str, Any]:
    """Parse the text after a site's `hosts` and `origins`, which many sites have in common."""
    return tomllib.loads(f"[[site]]\nhosts = []\norigins = []\n{text}")


def read_sites(
    value: object, where: KeyLocator, locate: PathResolver
) -> tuple[tuple[SiteConfig, ...], list[str]]:
    """Convert the `site` entry of a TOML document, and return (sites, errors).

    The sites are incomplete if there are errors. Rule tables without a `[[site]]` above them
    produce one site without hosts and origins, which `join_sites` completes from `origin.url`.
    """
    reader = _SiteReader(where, locate)
    if isinstance(value, dict) and value and value.keys() <= _RULE_TABLES:
        rules = reader.read(SiteConfig, value | {"name": DEFAULT_TITLE}, SITES_KEY)
        return (rules,) if rules else (), reader.errors
    sites = reader.read_array(SiteConfig, value, SITES_KEY, count_max=SITES_MAX)
    if not reader.errors:
        for index, key, reason in find_site_conflicts(sites):
            reader.add_error((SITES_KEY, str(index), key), reason)
    return sites, reader.errors


def find_origin_conflicts(
    values: Mapping[str, Any], sites: tuple[SiteConfig, ...]
) -> Iterator[str]:
    """Yield an error message for each conflict between `origin.url` and the `[[site]]` tables.

    `origin.url` defines a catch-all site named `default`, so no other site may match every host or
    have that name. Site rules without any `[[site]]` require `origin.url`.
    """
    if values["origin.url"] is None:
        if not all(site.hosts for site in sites):
            yield (
                "the file has site rules but no site; set `--origin URL`, or add `[[site]]` above "
                "the rules"
            )
    else:
        for site in sites:
            if site.is_default:
                yield (
                    f"conflicts with site `{site.title}`, which already matches every host; "
                    "remove one of them"
                )
            elif site.hosts and site.title == DEFAULT_TITLE:
                yield (
                    "creates a site named `default`, but that name is taken; rename the other site"
                )


def join_sites(values: Mapping[str, Any], sites: tuple[SiteConfig, ...]) -> tuple[SiteConfig, ...]:
    """Return `sites` plus the default site that `origin.url` defines, if it is set."""
    url = values["origin.url"]
    if url is None:
        return sites
    at = next((at for at, site in enumerate(sites) if not site.hosts), len(sites))
    rules = sites[at] if at < len(sites) else _DEFAULT_SITE
    default = replace(
        rules,
        hosts=(DEFAULT_HOST,),
        origins=(OriginEntry(url),),
        name=DEFAULT_TITLE,
        origin_host=values["origin.host"] or rules.origin_host,
        tls_ca_file=values["origin.tls_ca_file"] or rules.tls_ca_file,
        tls_server_name=values["origin.tls_server_name"] or rules.tls_server_name,
    )
    return (*sites[:at], default, *sites[at + 1 :])


def describe_sites(sites: tuple[SiteConfig, ...]) -> dict[str, FormattedValue]:
    """Return `{"site.NAME.key": value}` for each key that differs from its default."""
    lines: dict[str, FormattedValue] = {}
    for site in sites:
        lines.update(_describe(site, f"{SITES_KEY}.{site.title}"))
    return lines


def _describe(table: Any, path: str) -> Iterator[tuple[str, FormattedValue]]:
    for key in keys_of(type(table)).values():
        value = getattr(table, key.attribute)
        if key.is_required or value != key.default:
            yield f"{path}.{key.key}", key.describe(value)
    for name, (_, is_array) in subtables_of(type(table)).items():
        value = getattr(table, name)
        if is_array:
            for index, item in enumerate(value):
                rows = _describe(item, f"{path}.{name}[{_label_rule(table, name, index)}]")
                if isinstance(table, SiteConfig) and is_recipe_rule(table, name, index):
                    rows = ((key, each._replace(is_public=True)) for key, each in rows)
                yield from rows
        elif value is not getattr(_DEFAULT_SITE, name, None) and value != type(value)():
            yield from _describe(value, f"{path}.{name}")


def _label_rule(table: Any, name: str, index: int) -> str:
    """Return a rule's position, such as `2`, or `php:2` for the second such rule of a recipe."""
    if isinstance(table, SiteConfig):
        source, index = trace_rule(table, name, index)
        if source != "site":
            return f"{table.recipe}:{index + 1}" if source == "recipe" else source
    return str(index + 1)


def render_tables(table_type: type[Any], path: str, *, is_array: bool) -> Iterator[str]:
    """Yield the Markdown reference of a table and of its nested tables."""
    brackets = ("[[", "]]") if is_array else ("[", "]")
    yield f"### `{brackets[0]}{path}{brackets[1]}`\n\n{_paragraphs(table_type)}\n"
    if keys := _list_own_keys(table_type):
        yield _render_keys(keys if table_type is SiteConfig else map(_refer_to_site, keys))
    if issubclass(table_type, Conditions):
        tested = "request and response" if issubclass(table_type, ResponseConditions) else "request"
        yield f"It also takes {tested} [conditions](#conditions).\n"
    elif "when" in subtables_of(table_type):
        yield "It also takes request [conditions](#conditions) in `when` and `unless`.\n"
    if table_type is SiteConfig:
        yield _CONDITIONS_TEXT
        yield _render_keys(keys_of(ResponseConditions).values())
    for name, inner, inner_is_array in _list_own_tables(table_type):
        yield from render_tables(inner, f"{path}.{name}", is_array=inner_is_array)


_CONDITIONS_TEXT = """### Conditions

These keys select the requests to which a rule applies. All conditions of a rule must match, and a
list matches if one of its items does. `unless` holds a table of conditions, or an array of such
tables; the rule is skipped if one of them matches. Only response rules take `status` and
`content_types`. See [Matching requests](../guides/traffic/matching-requests.md).
"""


def render_help(option: Option) -> str:
    """Return the description of an option for the reference page."""
    return option.help if option.is_public else f"{option.help}. {_PRIVATE_NOTE}"


def _refer_to_site(key: Option) -> Option:
    """Replace the description of a key with a link, if `[[site]]` has the same key and text."""
    same = keys_of(SiteConfig).get(key.key)
    if same is None or same.help != key.help:
        return key
    return replace(key, help="As in [`[[site]]`](#site)")


def _render_keys(keys: Iterable[Option]) -> str:
    rows = ["| Key | Description | Type | Default |", "|---|---|---|---|"]
    for key in keys:
        takes = describe_values(key.kind, key.minimum, key.maximum)
        rows.append(f"| `{key.key}` | {render_help(key)} | {takes} | {_describe_default(key)} |")
    return "\n".join(rows) + "\n"


def _list_own_keys(table_type: type[Any]) -> list[Option]:
    """Return a table's options, required ones first. Conditions are documented elsewhere."""
    shared = {key.help for key in keys_of(ResponseConditions).values()}
    own = (key for key in keys_of(table_type).values() if key.help not in shared)
    return sorted(own, key=lambda key: not key.is_required)


def _list_own_tables(table_type: type[Any]) -> Iterator[tuple[str, type[Any], bool]]:
    for name, (inner, is_array) in subtables_of(table_type).items():
        # The tables of a route are documented once, for the site.
        if inner not in (Conditions, ResponseConditions) and table_type is not RouteRule:
            yield name, inner, is_array


def _describe_default(option: Option) -> str:
    if option.is_required:
        return "required"
    value = None if option.default in ((), "") else option.default
    return option.default_text or f"`{option.format(value)}`"


def describe_values(kind: ValueType, minimum: Any, maximum: Any) -> str:
    """Return the type and range, or the choices, of an option for the reference page."""
    if kind.choices:
        return ", ".join(f"`{name}`" for name in kind.choices)
    if minimum is None or maximum is None:
        return kind.name
    return f"{kind.name}, `{kind.format(minimum)}` to `{kind.format(maximum)}`"


def list_headers(table_type: type[Any], path: str, *, is_array: bool) -> Iterator[str]:
    """Yield the TOML header of a table and of each of its nested tables."""
    yield f"[[{path}]]" if is_array else f"[{path}]"
    for name, inner, inner_is_array in _list_own_tables(table_type):
        yield from list_headers(inner, f"{path}.{name}", is_array=inner_is_array)


def _paragraphs(table_type: type[Any]) -> str:
    return "\n".join(line.strip() for line in (table_type.__doc__ or "").strip().splitlines())

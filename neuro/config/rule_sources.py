"""Finds the file and line of a site rule, for `ctl explain` and the dry run of a revision.

Parsed sites have no positions, because a reload reuses a site whose text has only moved. Lines are
therefore looked up for each report, in the text that was loaded. Only the site in question is
parsed, but finding it takes a pass over the text, so callers on the event loop use a thread.
"""

from __future__ import annotations

import functools
import itertools
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.key_lines import find_key_lines, find_nearest_line
from neuro.config.option_declaration import accepts_single, subtables_of
from neuro.config.sites.recipe_merge import locate_in_recipe, trace_rule
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_loader import SITES_KEY
from neuro.config.toml_table import format_key_path

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.config.key_lines import KeyPath

SITE_HEADER: Final = re.compile(r"""\n[ \t]*\[\[[ \t]*["']?site["']?[ \t]*\]\]""")


class RuleSource(NamedTuple):
    """A rule's name as it is written, and `FILE:LINE`, a flag or a variable if that is known."""

    name: str
    location: str | None

    def __str__(self) -> str:
        return f"`{self.name}` at {self.location}" if self.location else f"`{self.name}`"


@dataclass(frozen=True)
class SitesText:
    """The TOML text of a file or revision that defines `site_count` sites."""

    name: str
    text: str = field(repr=False)
    site_count: int

    def find_site_lines(self, position: int) -> dict[KeyPath, int]:
        """Return the lines of the site at `position`, by key path below that site."""
        if len(self._starts) == self.site_count:
            start, end = (*self._starts[position : position + 2], len(self.text))[:2]
            lines, position = find_key_lines(self.text[start:end]), 0
            offset = self._line_offsets[start]
        else:  # The sites are inline tables, or a string contains `[[site]]`, or there is none.
            lines, offset = self._all_lines, 0
        prefix = (SITES_KEY, str(position)) if (SITES_KEY, "0") in lines else (SITES_KEY,)
        return {
            (SITES_KEY, *path[len(prefix) :]): offset + number
            for path, number in lines.items()
            if path[: len(prefix)] == prefix
        }

    @functools.cached_property
    def _starts(self) -> list[int]:
        return [match.start() for match in SITE_HEADER.finditer(f"\n{self.text}")]

    @functools.cached_property
    def _line_offsets(self) -> dict[int, int]:
        counts = (self.text.count("\n", *span) for span in itertools.pairwise([0, *self._starts]))
        return dict(zip(self._starts, itertools.accumulate(counts), strict=True))

    @functools.cached_property
    def _all_lines(self) -> dict[KeyPath, int]:
        return find_key_lines(self.text)


class RuleLocator:
    """Locates rules for one report. Without arguments, it only names them."""

    def __init__(
        self,
        sites: Sequence[SiteConfig] = (),
        text: SitesText | None = None,
        option_sources: Mapping[str, str] | None = None,
    ) -> None:
        self._sites = sites
        self._text = text
        self._option_sources = option_sources or {}
        self._lines: dict[int, tuple[SiteConfig, dict[KeyPath, int]]] = {}

    def locate(self, site: SiteConfig, table: str, index: int) -> RuleSource:
        """Return the source of a rule; without a location if `site` is not in this configuration.

        Args:
            table: A table or key below `[[site]]`, or a node setting such as `https.hsts`.
            index: Position of the rule in its array of tables, from 0.
        """
        if "." in table:
            source = self._option_sources.get(table)
            return RuleSource(table, None if source == "default" else source)
        if table in subtables_of(SiteConfig) and subtables_of(SiteConfig)[table][1]:
            defined_by, index = trace_rule(site, table, index)
            if defined_by == "recipe":
                location = locate_in_recipe(site.recipe, table, str(index))
                return RuleSource(f"[[{SITES_KEY}.{table}]]", location)
            if defined_by == "public_paths":
                return self.locate(site, defined_by, 0)._replace(name=defined_by)
        lines, path = self._get_lines(site), (SITES_KEY, table, str(index))
        number = find_nearest_line(lines, path)
        location = f"{self._text.name}:{number}" if self._text and number else None
        if lines and path[:2] not in lines:
            location = locate_in_recipe(site.recipe, table) or location
        if table not in subtables_of(SiteConfig):
            return RuleSource(f"[[{SITES_KEY}]]", location)
        is_array = subtables_of(SiteConfig)[table][1]
        if is_array and accepts_single(SiteConfig, table):
            is_array = path in lines or path[:2] not in lines
        name = f"[{SITES_KEY}.{table}]"
        return RuleSource(f"[{name}]" if is_array else name, location)

    def locate_setting(self, site: SiteConfig, setting: str) -> str:
        """Return `FILE:LINE: site[N].KEY` for a setting as `find_files` spells it."""
        if not (self._text and (lines := self._get_lines(site))):
            return f"site `{site.title}`: {setting}".removesuffix(": ")
        path: KeyPath = (SITES_KEY,)
        for part in filter(None, setting.split(".")):
            if not part.isdecimal():
                path += (part,)
            elif (*path, "0") in lines or path[2:] or not accepts_single(SiteConfig, path[1]):
                path += (str(int(part) - 1),)
        key = format_key_path((SITES_KEY, str(self._positions[site.hosts]), *path[1:]))
        return f"{self._text.name}:{find_nearest_line(lines, path)}: {key}"

    def find_recipe_source(self, site: SiteConfig, key: str) -> str | None:
        """Return `recipe NAME:LINE` if the recipe sets `key`, as `describe_sites` spells it."""
        if site.recipe is None:
            return None
        if rule := re.match(rf"(\w+)\[{site.recipe}:(\d+)\]", key):
            return locate_in_recipe(site.recipe, rule[1], str(int(rule[2]) - 1))
        source = locate_in_recipe(site.recipe, *key.split("."))
        return None if source and (SITES_KEY, *key.split(".")) in self._get_lines(site) else source

    def _get_lines(self, site: SiteConfig) -> dict[KeyPath, int]:
        if id(site) not in self._lines:
            self._lines[id(site)] = site, self._find_lines(site)
        return self._lines[id(site)][1]

    def _find_lines(self, site: SiteConfig) -> dict[KeyPath, int]:
        position = self._positions.get(site.hosts)
        if self._text is None or position is None or position >= self._text.site_count:
            return {}
        # During a reload, the engine briefly has other rules than the loaded text.
        return self._text.find_site_lines(position) if self._sites[position] == site else {}

    @functools.cached_property
    def _positions(self) -> dict[tuple[str, ...], int]:
        return {site.hosts: position for position, site in enumerate(self._sites)}

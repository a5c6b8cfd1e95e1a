"""Tests the sites of `--site` and `--origin`, and writes the results as `[[site]]` tables."""

from __future__ import annotations

import json
import sys
import textwrap
from itertools import zip_longest
from typing import TYPE_CHECKING, Final

from neuro.config.overrides import SITE_FLAG, render_sites
from neuro.config.sites.recipes import render_recipe_use
from neuro.config.sites.site_loader import DEFAULT_TITLE
from neuro.features.advice.site_test_output import choose_recipe, format_site_test

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.config import Config
    from neuro.config.sites.schema import SiteConfig
    from neuro.features.advice.status import SiteTest

_DEFAULT_SITE: Final = f'\n# The site of `origin.url`.\n[[site]]\nname = "{DEFAULT_TITLE}"\n'
_COMMENT_WIDTH: Final = 98


def report_site_tests(config: Config, sites: Sequence[SiteConfig]) -> list[SiteTest]:
    """Run the site test for the first sites, and print the results to standard error."""
    if not sites:
        return []
    from neuro.cli.local.local_site_test import run_site_tests  # noqa: PLC0415  (slow import)

    tests = run_site_tests(config, sites)
    for site, test in zip(sites, tests, strict=False):
        print(*format_site_test(site.title, test), sep="\n", file=sys.stderr)
    for site in sites[len(tests) :]:
        reason = f"one command tests at most {len(tests)} sites"
        print(f"{site.title} was not tested: {reason}. It has no recipe.", file=sys.stderr)
    return tests


def render_tested_sites(
    flags: Mapping[str, str], tests: Sequence[SiteTest], without_recipe: str = ""
) -> str:
    """Render the sites of `--site` and `--origin`, each with the settings that its test chose.

    Args:
        without_recipe: TOML to append to each site that gets no recipe.
    """
    values = flags[SITE_FLAG].split("\n") if SITE_FLAG in flags else []
    tables = []
    for value, test in zip_longest(values, tests):
        rules = render_public_url(test)
        if test is not None and (recipe := choose_recipe(test)):
            rules += render_recipe_use(recipe) + render_requirement(test)
        else:
            rules += without_recipe
        if value is not None:
            tables.append(render_sites({SITE_FLAG: _adopt_hosts(value, test)}, rules))
        elif rules:
            tables.append(_DEFAULT_SITE + rules)
    return "".join(tables)


def render_public_url(test: SiteTest | None) -> str:
    """Render the `public_url` that a test has found, if any."""
    if test is None or test["adoption"] is None:
        return ""
    return f"public_url = {json.dumps(test['adoption']['public_url'])}\n"


def render_requirement(test: SiteTest | None) -> str:
    """Render the settings without which a site must not use its recipe, if any."""
    if test is None or (requirement := test["requirement"]) is None:
        return ""
    comment = textwrap.wrap(
        requirement["text"], _COMMENT_WIDTH, initial_indent="# ", subsequent_indent="# "
    )
    return "\n".join(["", *comment, *requirement["lines"], ""])


def _adopt_hosts(value: str, test: SiteTest | None) -> str:
    """Return a value of `--site` with the hosts that its test has chosen."""
    if test is None or test["adoption"] is None:
        return value
    return f"{','.join(test['adoption']['hosts'])}={value.partition('=')[2]}"

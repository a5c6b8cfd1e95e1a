"""The recipes in `recipe_files`: site rules for known applications.

A configuration stores only a recipe's name, so an upgrade changes the rules of existing sites.
`recipe_merge` combines them with a site's own rules, and tests/applications runs them in front of
the real applications. The files are read at import, because an upgrade may replace them.
"""

from __future__ import annotations

import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_SITE_HEADER: Final = "\n[[site]]\n"


@dataclass(frozen=True, slots=True)
class Recipe:
    """A recipe file: the attributes below, followed by one `[[site]]` without hosts and origins."""

    text: str
    description: str
    purges: bool = False
    """Whether the site's origins may purge its URLs without a token, except from loopback."""
    starter: str = ""
    """Sample tables that a site must have itself, because they depend on the installation."""

    @property
    def rules(self) -> str:
        """The TOML that has the same effect below `[[site]]` as the recipe and its starter."""
        return f"{self.text.partition(_SITE_HEADER)[2]}\n{self.starter}\n"


def _read(file: Path) -> Recipe:
    text = file.read_text("utf-8")
    return Recipe(text, **tomllib.loads(text.partition(_SITE_HEADER)[0]))


RECIPES: Final = {
    file.stem: _read(file)
    for file in sorted(Path(__file__).with_name("recipe_files").glob("*.toml"))
}


def render_recipe_use(name: str) -> str:
    """Return the lines that give a new `[[site]]` the recipe `name`."""
    starter = RECIPES[name].starter
    return f'recipe = "{name}"\n' + (starter and f"\n{starter}")

"""Builds a small set of sites that contains every valid pair of origin, recipe and feature."""

from __future__ import annotations

import copy
import functools
import itertools
import random
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from neuro.config.sites.recipes import RECIPES, render_recipe_use
from neuro.config.sites.site_loader import read_sites
from tests.applications.differential.origins import ORIGINS
from tests.support.certificates import make_certificate
from tests.support.geo_database import DATABASE

Table = dict[str, Any]
Combination = tuple[str, ...]
"""The name of an origin, followed by names of `PARTS`."""

FEATURES: dict[str, Table] = tomllib.loads(Path(__file__).with_name("features.toml").read_text())
_RECIPES = {
    f"{name} recipe": tomllib.loads("[site]\n" + r.rules)["site"] for name, r in RECIPES.items()
}
PARTS = FEATURES | _RECIPES
WRITTEN_PARTS = FEATURES | {
    f"{name} recipe": tomllib.loads("[site]\n" + render_recipe_use(name))["site"]
    for name in RECIPES
}
"""The parts as a node receives them, with the name of a recipe instead of its rules."""
SIGNING_KEY, PASSWORD = "0123456789abcdef" * 4, "guest:a-long-password"
_PARTS_PER_SITE_MAX = 12
"""With more, one feature would often hide another, as a bypass rule hides a TTL rule."""


def write_files(directory: Path) -> None:
    """Write the files that the features and recipes refer to."""
    (directory / "geo.mmdb").write_bytes(DATABASE)
    certificate = make_certificate("*.site.test")
    for name, text in {
        "ca.pem": certificate.chain_pem.decode(),
        "tls.pem": (certificate.chain_pem + certificate.key_pem).decode(),
        "s3.credentials": "aws_access_key_id = KEY\naws_secret_access_key = secret-0123456789\n",
        "signing.key": SIGNING_KEY,
        "password": PASSWORD,
        "error.html": "<title>Error</title>",
    }.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o600)


def build_table(names: Iterable[str], parts: dict[str, Table] = PARTS) -> Table:
    """Merge parts into one site. Raises ValueError if two of them give a key different values."""
    base = {"hosts": ["site.test"], "origins": ["http://127.0.0.1:1"]}
    table: Table = copy.deepcopy(functools.reduce(_merge, (parts[name] for name in names), base))
    if "tls_ca_file" in table:
        table["origins"] = [url.replace("http:", "https:") for url in table["origins"]]
    return table


def _merge(first: Any, second: Any) -> Any:
    if isinstance(first, dict):
        return first | {k: _merge(first[k], v) if k in first else v for k, v in second.items()}
    if isinstance(first, list):
        return first + [item for item in second if item not in first]
    if first != second:
        raise ValueError(f"{first!r} conflicts with {second!r}")
    return first


def find_conflicts(names: Iterable[str], directory: Path) -> list[str]:
    """Return the reasons why one site cannot have all these origins and parts."""
    origins, parts = set(names) & set(ORIGINS), [name for name in names if name in PARTS]
    if len(origins) > 1 or len(_RECIPES.keys() & parts) > 1:
        return ["a site has one origin and at most one recipe"]
    try:
        table = build_table(parts)
    except ValueError as error:
        return [str(error)]
    if "bucket" in table and origins - {"nginx"}:
        return ["only nginx can take the place of an S3 server"]
    return read_sites([table], lambda *_: "", directory.joinpath)[1]


def choose_combinations(rng: random.Random, directory: Path) -> list[Combination]:
    """Return each origin with default settings, followed by a greedy pairwise covering array."""
    names = [*ORIGINS, *PARTS]
    pairs = [p for p in itertools.combinations(names, 2) if not find_conflicts(p, directory)]
    rng.shuffle(pairs)
    uncovered = set(map(frozenset, pairs))

    def extend(chosen: list[str], candidates: Iterable[str], gain_min: int) -> bool:
        gains = {c: sum(frozenset((c, name)) in uncovered for name in chosen) for c in candidates}
        for name in sorted(gains, key=lambda name: (-gains[name], rng.random())):
            is_useful = name not in chosen and gains[name] >= gain_min
            if is_useful and not find_conflicts([*chosen, name], directory):
                chosen.append(name)
                return True
        return False

    combinations: list[Combination] = [(origin,) for origin in ORIGINS]
    for pair in pairs:
        if frozenset(pair) in uncovered:
            chosen = list(pair)
            extend(chosen, ORIGINS, gain_min=0)
            while len(chosen) <= _PARTS_PER_SITE_MAX and extend(chosen, PARTS, gain_min=1):
                pass
            uncovered -= set(map(frozenset, itertools.combinations(chosen, 2)))
            combinations.append(tuple(sorted(chosen, key=names.index)))
    return combinations

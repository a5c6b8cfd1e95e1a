"""The words of `neurocache serve` as its parser wants them, and what is said of others.

Owns the names that other servers have given to the same options. Never reads a value.
"""

from __future__ import annotations

import difflib
import re
from typing import TYPE_CHECKING, Final

from neuro.cli.words import refuse_words
from neuro.config import EXTRA_FLAGS, OPTIONS
from neuro.config.kinds import BOOLEAN, ORIGIN_URL
from neuro.errors import UnitError

if TYPE_CHECKING:
    from collections.abc import Sequence

_OWN: Final = {
    "--config": True,
    **dict.fromkeys(("--check-config", "--help", "--help-all", "--version"), False),
}
"""Options beside those of the schema, and whether they take a value."""
_SHORT: Final = {"-h": "--help", "-c": "--config", "-t": "--check-config", "-V": "--version"}
_TWINS: Final = {
    "--address": "--edge",
    "--backend": "--origin",
    "--bind": "--edge",
    "--config-file": "--config",
    "--data-dir": "--data",
    "--datadir": "--data",
    "--disk": "--cache-size",
    "--initial-cluster": "--peers",
    "--listen": "--edge",
    "--listen-client-urls": "--client-bind",
    "--listen-peer-urls": "--raft-bind",
    "--port": "--edge",
    "--proxy": "--origin",
    "--proxy-pass": "--origin",
    "--size": "--cache-size",
    "--storage": "--cache-size",
    "--to": "--origin",
    "--upstream": "--origin",
    "--workers": "--threads",
    "-a": "--edge",
    "-b": "--origin",
    "-d": "--data",
    "-f": "--config",
    "-l": "--edge",
    "-m": "--memory",
    "-n": "--id",
    "-o": "--origin",
    "-p": "--edge",
    "-s": "--cache-size",
}
"""Options of nginx, varnishd, Caddy, etcd and others, and ours. Named rather than taken: their
values are written in other ways."""


def arrange(words: Sequence[str]) -> list[str]:
    """The words with each option as `--name` and its value behind it.

    Raises:
        SystemExit: an option or a word that means nothing here; what does has been said.
    """
    takes_value = {option.flag: option.kind is not BOOLEAN for option in OPTIONS} | _OWN
    current = dict(takes_value)
    takes_value |= {extra.flag: not extra.is_switch for extra in EXTRA_FLAGS}
    arranged, rest = list[str](), list(words)
    while rest:
        word = rest.pop(0)
        name, equals, value = word.partition("=")
        if not word.startswith("-"):
            refuse_words(f"`{word}` belongs to no option", _guess_argument(word))
        name = _find_name(name, takes_value)
        negated = name.replace("--no-", "--", 1)
        if takes_value.get(name):
            if not equals and not rest:
                refuse_words(f"`{name}` wants a value", "neurocache serve --help")
            arranged += [name, value if equals else rest.pop(0)]
        elif equals:
            arranged.append(_switch(name, value))
        elif name in takes_value or takes_value.get(negated) is False:
            arranged.append(name)
        else:
            refuse_words(f"there is no option `{name}`", _guess_option(name, current))
    return arranged


def _switch(name: str, value: str) -> str:
    """`--insecure` of `--insecure=true`."""
    try:
        return name if BOOLEAN.parse(value) else f"--no-{name.removeprefix('--')}"
    except UnitError as error:
        refuse_words(f"`{name}`: {error.message}", name)


def _find_name(name: str, known: dict[str, bool]) -> str:
    """The option's own name, also for `-c`, `-config` and `--access_log`."""
    long = f"--{name.lstrip('-').replace('_', '-')}"
    return _SHORT.get(name, long if long in known else name)


def _guess_option(name: str, known: dict[str, bool]) -> str:
    near = difflib.get_close_matches(name, known, n=1, cutoff=0.7)
    return _TWINS.get(name) or (near[0] if near else "neurocache serve --help")


def _guess_argument(word: str) -> str:
    if re.fullmatch(r".+\.(toml|conf|ya?ml|json)", word):
        return f"neurocache serve --config {word}"
    try:
        return f"neurocache serve --origin {ORIGIN_URL.parse(word)}"
    except UnitError:
        return "neurocache serve --help"

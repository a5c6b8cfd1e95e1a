"""Value kinds that accept the wildcard `*`, and checks for syntax that other proxies expand.

`*` is the only pattern syntax. A regular expression or a variable such as `$host` would be
compared or sent literally, so it is rejected wherever it can be told from an ordinary value. So are
several values in one string, with which a rule would never match.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from neuro.config.misleading_settings import reject_value
from neuro.config.sites import site_value_types
from neuro.config.value_types import ValueType
from neuro.errors import UnitError

_REGEX_IN_NAME: Final = re.compile(r"^[\^~]|\$$|[|\\]|\.\+|\(\?|(^|[_-])\.\*|\[\w(-?\w)+\][+*]")
_REGEX_IN_AGENT: Final = re.compile(_REGEX_IN_NAME.pattern + r"|\[[A-Za-z]{2}\]")
_REGEX_IN_PATH: Final = re.compile(
    r"\$$|\\[.dw]|\.\+|\w/\.\*$|\(\.\*\)|\(.*\|.*\)|\{.*,.*\}|\[(\^|\w-\w)"
)
_JOINED_PATHS: Final = re.compile(r"[,;|](/(?!\*$)|\*.|$)")
"""A separator that another pattern follows, or nothing. `*;*` and `*;/*` describe one path."""
_JOINED_AGENTS: Final = re.compile(r"^[^ ,]+(, ?[^ ,]+)+$")
"""A list of names. A real `User-Agent` has commas only between phrases."""
_JOINED_PARAMETERS: Final = re.compile(r"^\?|^[^=]*[,&]|&[^=]+=")
"""A list of names, or a query string."""
_PATH_WITH_HOST: Final = re.compile(r"(\*|/https?)://|\*\.?([\w-]+\.)+(com|net|org)/")
CLIENT_ADDRESS_VARIABLE: Final = "$remote_addr"
"""The one supported variable, as the whole value of a request header."""
_PLACEHOLDER: Final = re.compile(r"(?<=/):[a-z_]\w*(?=[/*?]|$)|\{\w+\}|(?<=/)<[\w:]+>")
_OTHER_REFERENCE: Final = re.compile(_PLACEHOLDER.pattern + r"|\$0|\\\d")
_VARIABLE: Final = re.compile(
    r"^\$([a-z_]+|\d)$|\$\{\w+\}|%\{[\w:-]+\}|%\[[a-z][\w.(),-]*\]"  # shell, Apache, HAProxy
    r"|\{(http\.[\w.-]+|env\.\w+|remote\w*|client_ip|host|scheme|uri)\}"  # Caddy
    r"|\$((remote|request|server|proxy|upstream|http|ssl|cookie|arg|geoip2?|time)_\w+"  # nginx
    r"|(host|hostname|scheme|uri|args|is_args|query_string|https|msec)\b)"
)


def find_variable_error(text: str) -> str | None:
    """Return an error message if `text` uses another proxy's variable syntax, else None.

    An example is nginx's `$host`, which NeuroCache would not expand.
    """
    found = _VARIABLE.search(text)
    if found is None:
        return None
    return f"variables are not supported: `{found[0]}` would be sent literally"


def find_reference_error(target: str) -> str | None:
    """Return an error message if a rewrite or redirect target has an unsupported backreference.

    Only `$1` to `$9` are supported; they stand for what each `*` of the rule's pattern matched.
    Returns None if `target` uses no other form.
    """
    found = _OTHER_REFERENCE.search(target)
    if found is None:
        return None
    return f"`{found[0]}` is not supported: write `$1` to `$9` for what each `*` matched"


def _wildcard(kind: ValueType, regex_syntax: re.Pattern[str], *, widens: bool = False) -> ValueType:
    """Derive a kind that rejects regular expressions.

    Args:
        widens: Read `.*` as `*`, which matches everything that either reading does. Only for
            settings in which matching too few names would be the unsafe mistake.
    """

    def parse(text: str) -> str:
        is_anchored = text.startswith("^")
        pattern: str = text if is_anchored else kind.parse(text)
        pattern = pattern.replace(".*", "*") if widens else pattern
        if is_anchored or regex_syntax.search(pattern):
            raise UnitError(
                f"`{text}` looks like a regular expression, which is not supported: "
                "use `*` for any characters, and one list item for each alternative",
                text=text,
            )
        return pattern

    return replace(kind, parse=parse)


def _single(kind: ValueType, joined_syntax: re.Pattern[str]) -> ValueType:
    """Derive a kind that rejects several values in one string."""

    def parse(text: str) -> str:
        pattern: str = kind.parse(text)
        if joined_syntax.search(pattern):
            reject_value(
                f"`{text}` would be compared literally, with its separators: use one list item "
                "for each value, or `*` in place of a separator that is part of the value",
                text=text,
            )
        return pattern

    return replace(kind, parse=parse)


def _parse_path(text: str) -> str:
    pattern: str = _wildcard(site_value_types.PATH_PATTERN, _REGEX_IN_PATH).parse(text)
    if (found := _PLACEHOLDER.search(pattern)) is not None:
        reject_value(
            f"`{text}`: the placeholder `{found[0]}` is not supported; use `*`, "
            "or percent-encode a literal `:`, `{` or `<`",
            text=text,
        )
    if _PATH_WITH_HOST.match(pattern):
        reject_value(
            f"`{text}` looks like a URL, but would be compared with the path; remove the host",
            text=text,
        )
    return pattern


def _parse_exact_header(text: str) -> str:
    name: str = _wildcard(site_value_types.HEADER_NAME, _REGEX_IN_NAME).parse(text)
    if "*" in name:
        raise UnitError(f"`{text}`: this setting does not support `*`; name each header", text=text)
    return name


def _parse_constant(text: str) -> str:
    value: str = site_value_types.HEADER_VALUE.parse(text)
    if value != CLIENT_ADDRESS_VARIABLE and (error := find_variable_error(value)) is not None:
        raise UnitError(error, text="")  # The value may be a secret.
    return value


def _with_value(name: ValueType, separator: str) -> ValueType:
    """Derive a kind for `name` alone, or followed by `separator` and a pattern for its value."""
    value_kind = _wildcard(site_value_types.HEADER_VALUE, _REGEX_IN_NAME)

    def parse(text: str) -> str:
        first, mark, value = text.partition(separator)
        return f"{name.parse(first)}{mark}{value_kind.parse(value.strip())}"

    expected = f"{name.expected}, optionally followed by `{separator}` and a value"
    return replace(name, parse=parse, expected=expected)


COOKIE_PATTERN: Final = _wildcard(site_value_types.COOKIE_NAME, _REGEX_IN_NAME, widens=True)
HEADER_PATTERN: Final = _wildcard(site_value_types.HEADER_NAME, _REGEX_IN_NAME, widens=True)
AGENT_PATTERN: Final = _single(
    _wildcard(site_value_types.HEADER_VALUE, _REGEX_IN_AGENT, widens=True), _JOINED_AGENTS
)
ALLOWED_COOKIE_PATTERN: Final = _wildcard(site_value_types.COOKIE_NAME, _REGEX_IN_NAME)
ALLOWED_HEADER_PATTERN: Final = _wildcard(site_value_types.HEADER_NAME, _REGEX_IN_NAME)
PARAMETER_PATTERN: Final = _wildcard(site_value_types.PARAMETER, _REGEX_IN_NAME)
COOKIE_CONDITION: Final = _with_value(COOKIE_PATTERN, "=")
HEADER_CONDITION: Final = _with_value(HEADER_PATTERN, ":")
QUERY_CONDITION: Final = _single(_with_value(PARAMETER_PATTERN, "="), _JOINED_PARAMETERS)
PATH_PATTERN: Final = _single(
    replace(site_value_types.PATH_PATTERN, parse=_parse_path), _JOINED_PATHS
)
EXACT_HEADER: Final = replace(site_value_types.HEADER_NAME, parse=_parse_exact_header)
CONSTANT_VALUE: Final = replace(site_value_types.HEADER_VALUE, parse=_parse_constant)

"""Reads, adds, replaces and removes one site in a configuration text, keeping its comments.

The functions are pure, expect valid TOML and do not validate the site. They parse only the site in
question, but scan the whole text, so callers on the event loop use a thread. A site is identified
by its name in logs and metrics (`SiteConfig.title`).
"""

from __future__ import annotations

import contextlib
import difflib
import functools
import itertools
import json
import re
import tomllib
from collections.abc import Sequence
from typing import Any, Final

from neuro.config.key_lines import blank_strings, has_multiline_strings, split_statements
from neuro.config.option_declaration import subtables_of
from neuro.config.revision import Revision, find_file_uses, make_config_error
from neuro.config.rule_sources import SITE_HEADER
from neuro.config.sites.schema import DEFAULT_HOST, SiteConfig
from neuro.config.sites.site_loader import DEFAULT_TITLE, SITES_KEY
from neuro.config.sites.site_value_types import HOST_PATTERN

Table = dict[str, Any]
"""A site as it is written, without defaults and without the rules of its recipe."""

_DEPTH_MAX: Final = 8
"""The deepest setting, such as `site.route[1].unless[1].path[1]`, has 6 levels."""
_SITES_EDITED_MAX: Final = 1_000
"""Editing one site takes a few milliseconds."""
_RULE_HEADER: Final = re.compile(r"^[ \t]*\[{1,2}site\.", re.MULTILINE)


def read_site(text: str, name: str) -> Table | None:
    """Return the table of the site `name`, or None if the text has no such site.

    Raises:
        ConfigError: The sites are not written as `[[site]]` tables.
    """
    pieces = _split(text)
    index = _find(pieces, name)
    return None if index is None else _parse(pieces[index])


def is_site_changed(old: Revision, new: Revision, name: str) -> bool:
    """Whether two revisions differ in the table of the site `name`, or in a file that it uses."""
    table = read_site(old.text, name)
    if _canonical(table) != _canonical(read_site(new.text, name)):
        return True
    files = find_file_uses(_render(table)) if table and old.files != new.files else ()
    return any(old.files_under(file) != new.files_under(file) for file in files)


def add_site(text: str, table: Table) -> str:
    """Return `text` with a new site at its end.

    Raises:
        ConfigError: As for `read_site`, or TOML cannot represent a value.
    """
    _check_value(table, SITES_KEY)
    before = "".join(_split(text)).rstrip()
    return (before and f"{before}\n\n") + _render(table)


def replace_site(text: str, name: str, table: Table | None) -> str:
    """Return `text` with the site `name` changed to `table`, or removed if that is None.

    Only values that differ are rewritten. A removed site takes the comment above it along.

    Raises:
        ConfigError: As for `add_site`, or there is no such site.
    """
    pieces = list(_split(text))
    if (index := _find(pieces, name)) is None:
        raise make_config_error(f"site `{name}` not found")
    if table is not None:
        _check_value(table, SITES_KEY)
        if _canonical(table) == _canonical(_parse(pieces[index])):
            return text
    pieces[index] = _replace(pieces[index], table)
    return "".join(pieces)


def prepend_rule(text: str, name: str | None, kind: str, rule: Table) -> str:
    """Return `text` with `rule` as the first `[[site.KIND]]` of the site `name`, or of all sites.

    Raises:
        ConfigError: As for `replace_site`, or there are too many sites to edit all of them.
    """
    pieces = list(_split(text))
    if len(pieces) == 1:
        raise make_config_error("the configuration has no site that can be edited")
    if name is None and len(pieces) - 1 > _SITES_EDITED_MAX:
        raise make_config_error(f"cannot edit more than {_SITES_EDITED_MAX} sites: select one")
    for index in range(1, len(pieces)) if name is None else [_find(pieces, name)]:
        if index is None:
            raise make_config_error(f"site `{name}` not found")
        table = _parse(pieces[index])
        others = [each for each in table.get(kind, ()) if each != rule]
        pieces[index] = _replace(pieces[index], table | {kind: [rule, *others]})
    return "".join(pieces)


def _replace(piece: str, table: Table | None) -> str:
    statements = split_statements(piece.removesuffix("\n") + "\n")
    own = "".join(lines for path, lines in statements if path[:1] == (SITES_KEY,))
    others = "".join(lines for path, lines in statements if path[:1] != (SITES_KEY,))
    return ("" if table is None else _edit(own, table)) + others


@functools.lru_cache(maxsize=2)  # The active revision, and the base of an edit.
def _split(text: str) -> Sequence[str]:
    """Split a text before each `[[site]]` and the comment lines directly above it."""
    visible = blank_strings(text) if has_multiline_strings(text) else text
    starts = [0]
    for match in SITE_HEADER.finditer(f"\n{visible}"):
        start = match.start()
        while start:
            line = text[text.rfind("\n", 0, start - 1) + 1 : start]
            if not line.lstrip().startswith("#") or has_multiline_strings(line):
                break
            start -= len(line)
        starts.append(start)
    pieces = [text[start:end] for start, end in itertools.pairwise([*starts, len(text)])]
    if SITES_KEY not in tomllib.loads(pieces[0]):
        return pieces
    # Rules without a site belong to `origin.url`. Next to other sites, they need a header.
    rule = _RULE_HEADER.search(visible)
    if rule is None or SITES_KEY in tomllib.loads(text[: rule.start()]):
        raise make_config_error("cannot edit these sites: write each as a `[[site]]` table")
    return [text[: rule.start()], f'[[site]]\nname = "{DEFAULT_TITLE}"\n\n{text[rule.start() :]}']


def _find(pieces: Sequence[str], name: str) -> int | None:
    # A name almost always appears literally, which saves parsing the other sites.
    hints = (name, '"*"') if name == DEFAULT_TITLE else (name,)
    indexes = range(1, len(pieces))
    order = itertools.chain((at for h in hints for at in indexes if h in pieces[at]), indexes)
    return next((at for at in order if _get_title(_parse(pieces[at])) == name), None)


def _get_title(table: Table) -> str:
    hosts = table.get("hosts") or DEFAULT_HOST
    host = HOST_PATTERN.parse(hosts if isinstance(hosts, str) else hosts[0])
    return str(table.get("name") or (DEFAULT_TITLE if host == DEFAULT_HOST else host))


def _parse(piece: str) -> Table:
    table: Table = tomllib.loads(piece)[SITES_KEY][0]
    return table


def _canonical(value: object) -> str:
    return json.dumps(value, sort_keys=True)  # Unlike `==`, this distinguishes 1 from true.


def _check_value(value: object, path: str, depth: int = 0) -> None:
    if value is None:
        raise make_config_error(f"{path}: expected a value, got null; omit the key instead")
    if depth > _DEPTH_MAX:
        raise make_config_error(f"{path}: nested more than {_DEPTH_MAX} levels deep")
    if isinstance(value, dict):
        for key, item in value.items():
            _check_value(item, f"{path}.{key}", depth + 1)
    elif isinstance(value, list):
        for position, item in enumerate(value, 1):
            _check_value(item, f"{path}[{position}]", depth + 1)


def _render(table: Table) -> str:
    import tomlkit  # noqa: PLC0415 (most nodes never edit a site)

    first = {key: table[key] for key in ("hosts", "origins") if key in table}  # Loads fastest.
    items = {key: _make_item(key, value) for key, value in (first | table).items()}
    site, sites = tomlkit.table(is_super_table=False), tomlkit.aot()
    site.update(items)
    sites.append(site)
    # tomlkit writes the escape `\e` of TOML 1.1, which tomllib rejects.
    parts = tomlkit.dumps({SITES_KEY: sites}).split(r"\\")
    return r"\\".join(part.replace(r"\e", r"\u001b") for part in parts)


def _make_item(key: str, value: Any) -> Any:
    """Convert a member of a site: its tables get headers, and everything in them is inline."""
    if key not in subtables_of(SiteConfig):
        return _make_inline(value)
    if isinstance(value, list) and all(isinstance(each, dict) for each in value):
        return [_make_item(key, each) for each in value]
    if isinstance(value, dict):
        return {name: _make_inline(each) for name, each in value.items()}
    return _make_inline(value)


def _make_inline(value: Any) -> Any:
    import tomlkit  # noqa: PLC0415

    if isinstance(value, dict):
        table = tomlkit.inline_table()
        table.update({key: _make_inline(each) for key, each in value.items()})
        return table
    if isinstance(value, list):
        array = tomlkit.array()
        array.extend(map(_make_inline, value))
        return array
    return value


def _edit(piece: str, table: Table) -> str:
    import tomlkit  # noqa: PLC0415

    ending = piece[len(piece.rstrip()) :]
    with contextlib.suppress(tomlkit.exceptions.TOMLKitError, ValueError, LookupError):
        document: Any = tomlkit.parse(piece)
        _update_table(document[SITES_KEY][0], _parse(piece), table, is_site=True)
        edited = tomlkit.dumps(document).rstrip() + ending
        if _canonical(tomllib.loads(edited)) == _canonical({SITES_KEY: [table]}):
            return _restore_comments(piece, edited)
    # tomlkit cannot edit every layout in place, such as some mixtures of dotted keys and tables.
    return _restore_comments(piece, _rewrite_members(piece, table).rstrip() + ending)


def _rewrite_members(piece: str, table: Table) -> str:
    """Render the site's changed keys and tables anew, and keep the text of the others."""
    old = _parse(piece)
    same = {key for key, value in table.items() if _canonical(old.get(key)) == _canonical(value)}
    statements = split_statements(piece)
    kept = "".join(lines for path, lines in statements if same.issuperset(path[2:3]))
    same &= _parse(kept).keys()
    changed = _render({key: value for key, value in table.items() if key not in same})
    keys, *tables = map("".join, _split_tables(kept))
    new_keys, *new_tables = map("".join, _split_tables(changed))
    return "".join((keys, new_keys.partition("\n")[2], *tables, *new_tables))


def _restore_comments(old: str, new: str) -> str:
    """Put each comment above the table that it described, if the edit has separated them.

    For tomlkit, the comment above a header is the end of the previous table. It would be deleted
    with that table, and a new key or rule would be inserted below it.
    """
    before, after = _split_tables(old), _split_tables(new)
    comments = [comment for comment, _ in before]
    bodies = [body for _, body in before]
    edited = [comment + body for comment, body in after]
    for comment in filter(None, comments):
        at = next((at for at, text in enumerate(edited) if f"\n{comment}" in f"\n{text}"), None)
        if at is not None:
            edited[at] = f"\n{edited[at]}".replace(f"\n{comment}", "\n", 1)[1:]
    unmatched = dict(enumerate(edited))
    left = dict(enumerate(bodies))
    for identify in (str.split, lambda body: body.split()[:1]):  # The content, then the header.
        for index, body in list(left.items()):
            wanted = identify(body)
            at = next((at for at, text in unmatched.items() if identify(text) == wanted), None)
            if at is not None:
                edited[at] = comments[index] + unmatched.pop(at)
                del left[index]
    restored = "".join(edited)
    return restored if tomllib.loads(restored) == tomllib.loads(new) else new


def _split_tables(piece: str) -> list[tuple[str, str]]:
    """Return the comment above each header, and the table's text from that header on."""
    tables: list[tuple[str, str]] = []
    for _, lines in split_statements(piece):
        statement = re.sub(r"\A(?:[ \t]*#.*\n)+", "", lines)
        if statement.lstrip().startswith("[") or not tables:
            tables.append((lines.removesuffix(statement), statement))
        else:
            tables[-1] = tables[-1][0], tables[-1][1] + lines
    return tables


def _update_table(target: Any, old: Table, new: Table, *, is_site: bool = False) -> None:
    for key in old.keys() - new.keys():
        del target[key]
    for key, value in new.items():
        if key not in old or not _update(target[key], old[key], value, key):
            target[key] = _make_item(key, value) if is_site else _make_inline(value)


def _update(target: Any, old: Any, new: Any, key: str) -> bool:
    """Change the tomlkit item `target` in place. Return False if it must be replaced instead."""
    if _canonical(old) == _canonical(new):
        return True
    if isinstance(old, dict) and isinstance(new, dict):
        _update_table(target, old, new)
    elif isinstance(old, list) and isinstance(new, list) and new:
        _update_array(target, old, new, key)
    else:
        return False
    return True


def _update_array(target: Any, old: list[Any], new: list[Any], key: str) -> None:
    matcher = difflib.SequenceMatcher(None, [*map(_canonical, old)], [*map(_canonical, new)])
    for _, start, end, new_start, new_end in reversed(matcher.get_opcodes()):
        values = new[new_start:new_end]
        for at in reversed(range(start + len(values), end)):
            del target[at]
        for at, value in enumerate(values, start):
            if at < end and _update(target[at], old[at], value, key):
                continue
            item = _make_item(key, value) if target.is_aot() else _make_inline(value)
            if at < end:
                target[at] = item
            else:
                target.insert(at, item)

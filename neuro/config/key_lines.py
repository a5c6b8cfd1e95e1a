"""Line numbers of the keys in a TOML text that is known to be valid. `tomllib` reports none."""

from __future__ import annotations

import itertools
import re

KeyPath = tuple[str, ...]
"""Components of a dotted key. In an array of tables, the 0-based index follows the array's name."""

_HEADER = re.compile(r"\s*\[{1,2}\s*([^\[\]]+?)\s*\]{1,2}\s*(#.*)?$")
_KEY_PART = re.compile(r"""\s*("(?:[^"\\]|\\.)*"|'[^']*'|[A-Za-z0-9_-]+)\s*""")
_STRING = re.compile(
    r'"""(?:[^\\]|\\.)*?"{3,5}|\'\'\'.*?\'{3,5}|"(?:[^"\\\n]|\\.)*"|\'[^\'\n]*\'|#[^\n]*', re.DOTALL
)
_BRACKET = re.compile(r"[\[\]{}]")


def find_nearest_line(lines: dict[KeyPath, int], path: KeyPath) -> int | None:
    """Return the line of a key, or of the nearest table that contains it."""
    known = (lines.get(path[:length]) for length in range(len(path), 0, -1))
    return next((number for number in known if number), None)


def find_key_lines(text: str) -> dict[KeyPath, int]:
    """Return the 1-based line number of each table and key in valid TOML `text`.

    The inline tables of an array are included, but not the keys inside them.
    """
    lines: dict[KeyPath, int] = {}
    counts: dict[KeyPath, int] = {}
    table: KeyPath = ()
    key: KeyPath = ()
    depth = inline_count = 0
    is_in_array = False
    originals = text.split("\n")
    for number, line in enumerate(blank_strings(text).split("\n"), start=1):
        if not line:
            continue
        original = originals[number - 1]
        if depth == 0:
            header = _HEADER.match(original) if line.lstrip().startswith("[") else None
            if header:
                is_array = line.lstrip().startswith("[[")
                table = _index_table_path(_split_key(header[1])[0], counts, is_array=is_array)
                lines.setdefault(table, number)
                continue
            path, rest = _split_key(original)
            if path and rest.startswith("="):
                key, inline_count = table + path, 0
                for length in range(1, len(path) + 1):
                    lines.setdefault(table + path[:length], number)
        for bracket in _BRACKET.findall(line):
            if depth == 0:
                is_in_array = bracket == "["
            elif depth == 1 and is_in_array and bracket == "{":
                lines[*key, str(inline_count)] = number
                inline_count += 1
            depth += 1 if bracket in "[{" else -1
    return lines


def split_statements(text: str) -> list[tuple[KeyPath, str]]:
    """Split valid TOML `text` before each header or key, and return the parts with their paths.

    A part includes the comment lines directly above it. Text before the first has the path `()`.
    """
    lines = re.findall(r".*\n|.+", text)
    paths = {number: path for path, number in find_key_lines(text).items()}
    starts: dict[int, KeyPath] = {0: ()}
    for number, path in sorted(paths.items()):
        start = number - 1
        while start and _is_comment(lines[start - 1]):
            start -= 1
        starts[start] = path
    bounds = itertools.pairwise([*starts, len(lines)])
    return [(starts[start], "".join(lines[start:end])) for start, end in bounds]


def has_multiline_strings(text: str) -> bool:
    """Whether a line of `text` that looks like a header or a comment may be part of a string."""
    return '"""' in text or "'''" in text


def _is_comment(line: str) -> bool:
    return line.lstrip().startswith("#") and not has_multiline_strings(line)


def _index_table_path(path: KeyPath, counts: dict[KeyPath, int], *, is_array: bool) -> KeyPath:
    """Insert array indices into a table's path. A `[[table]]` header also advances `counts`."""
    placed: KeyPath = ()
    for depth, part in enumerate(path):
        placed = (*placed, part)
        if is_array and depth == len(path) - 1:
            counts[placed] = counts.get(placed, 0) + 1
        if placed in counts:
            placed = (*placed, str(counts[placed] - 1))
    return placed


def _split_key(text: str) -> tuple[KeyPath, str]:
    """Split `text` into the components of its leading dotted key and the remainder."""
    parts: list[str] = []
    position = 0
    while match := _KEY_PART.match(text, position):
        part = match[1]
        parts.append(part[1:-1] if part[0] in "\"'" else part)
        position = match.end()
        if not text.startswith(".", position):
            break
        position += 1
    return tuple(parts), text[position:]


def blank_strings(text: str) -> str:
    """Blank out strings and comments, keeping newlines, so that brackets can be counted."""
    return _STRING.sub(lambda match: re.sub(r"[^\n]", " ", match[0]), text)

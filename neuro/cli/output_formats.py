"""Prints rows on stdout in the four output formats of `ctl`.

`plain` prints one tab-separated row per line without a header, for `cut` and `awk`. Bytes that
would break a line or control a terminal are escaped as in Python.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from neuro.kvstore.client_protocol.json_bytes import parse_bytes

Row = Mapping[str, Any]
FORMATS: Final = ("plain", "table", "json", "jsonl")


def print_rows(output: str, columns: Sequence[str], rows: Iterable[Row]) -> None:
    """Print rows in the format `output`. JSON formats include all keys, others only `columns`."""
    if output == "jsonl":
        for row in rows:
            print(json.dumps(row), flush=True)
    elif output == "json":
        print(json.dumps(list(rows), indent=2))
    elif output == "table":
        cells = [[name.upper().replace("_", " ") for name in columns]]
        cells += [[format_cell(row, name) for name in columns] for row in rows]
        widths = [max(len(line[at]) for line in cells) for at in range(len(columns))]
        for line in cells:
            print("  ".join(cell.ljust(w) for cell, w in zip(line, widths, strict=True)).rstrip())
    else:
        for row in rows:
            print("\t".join(format_cell(row, name) for name in columns), flush=True)


def print_one(output: str, columns: Sequence[str], row: Row) -> None:
    """Print a single row. In JSON it is an object rather than a one-element list."""
    if output == "json":
        print(json.dumps(row, indent=2))
    else:
        print_rows(output, columns, [row])


def print_json(output: str, document: object) -> None:
    """Print a document: indented for `json`, on one line for `jsonl`."""
    print(json.dumps(document, indent=2 if output == "json" else None))


def format_cell(row: Row, name: str) -> str:
    """Format the value `name` of a row as single-line text."""
    if name not in row and f"{name}_b64" in row:
        return escape(parse_bytes(row, name) or b"")
    value = row.get(name, "")
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, bytes):
        return escape(value)
    if isinstance(value, str):
        return escape(value.encode())
    return json.dumps(value)


def escape(data: bytes) -> str:
    r"""Decode UTF-8, escaping controls, backslashes and invalid bytes as `\n`, `\\` and `\xff`."""
    text = data.decode("utf-8", errors="surrogateescape")
    return "".join(
        letter
        if letter.isprintable() and letter != "\\"
        else f"\\x{ord(letter) - 0xDC00:02x}"
        if "\udc80" <= letter <= "\udcff"
        else letter.encode("unicode_escape").decode("ascii")
        for letter in text
    )

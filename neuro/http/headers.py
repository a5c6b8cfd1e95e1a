"""Field lines: an ordered, immutable list of (name, value) with the lookups HTTP needs.

Owns the syntax of names, values and comma lists. Never interprets a field. Exists so that every
rule sees the lines in the order of arrival, and repeated lines stay visible: a dictionary would
hide the duplicates that a cache must notice (RFC 9111 section 4.2.1).

The code is compiled (`_core/headers.pyx`): the rules look at field lines a hundred times for each
miss. Its twin in plain Python is `tests/http/reference_headers.py`.
"""

from __future__ import annotations

from neuro.native import Fields, is_field_value, is_token, split_list

__all__ = ["FieldLine", "Fields", "is_field_value", "is_token", "split_list"]

FieldLine = tuple[bytes, bytes]

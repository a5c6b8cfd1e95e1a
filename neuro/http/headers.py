"""`Headers`, an ordered, immutable list of HTTP header names and values, and syntax helpers.

Headers keep their order and their duplicates. A dictionary would hide the duplicates that a cache
must detect (RFC 9111 section 4.2.1).

The implementation is in Cython (`_core/headers.pyx`), because a miss needs about 100 header
lookups. `tests/http/reference_headers.py` is a reference implementation in Python.
"""

from __future__ import annotations

from neuro.native import Headers, is_token, split_list

__all__ = ["Header", "Headers", "is_token", "split_list"]

Header = tuple[bytes, bytes]

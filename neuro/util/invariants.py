"""Assertions that stay enabled under `python -O`.

Use `check` only for conditions that a bug could make false. Invalid input raises the typed errors
of `neuro.errors`.
"""

from __future__ import annotations


class InvariantError(AssertionError):
    """An internal invariant is violated. Not a `NeuroCacheError`, so handlers do not hide it."""


def check(condition: object, message: str) -> None:
    """Raise `InvariantError` with `message` if `condition` is false, even under `python -O`."""
    if not condition:
        raise InvariantError(f"invariant violated: {message}")

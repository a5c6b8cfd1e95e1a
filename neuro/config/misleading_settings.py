"""Settings that are valid, but are rejected because they do not do what they appear to do.

An example is a burst without a rate. Earlier releases accepted them, so a revision that is already
stored may have one. Such a revision keeps running with the meaning that it had, and the node warns
about it. Otherwise, an upgrade would stop all sites.
"""

from __future__ import annotations

import contextlib
from contextvars import ContextVar
from typing import TYPE_CHECKING

from neuro.errors import UnitError

if TYPE_CHECKING:
    from collections.abc import Iterator

_is_tolerated = ContextVar("is_tolerated", default=False)


@contextlib.contextmanager
def tolerate() -> Iterator[None]:
    """Accept such settings within the block. The results of the block must not be cached."""
    token = _is_tolerated.set(True)
    try:
        yield
    finally:
        _is_tolerated.reset(token)


def report_key(key: str, reason: str) -> Iterator[tuple[str, str]]:
    """Yield the error of a table's key, unless it is tolerated."""
    if not _is_tolerated.get():
        yield key, reason


def reject_value(reason: str, text: str) -> None:
    """Raise `UnitError` for the value `text`, unless it is tolerated."""
    if not _is_tolerated.get():
        raise UnitError(reason, text=text)

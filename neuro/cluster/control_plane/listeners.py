"""Listeners without arguments that must not hurt each other.

Owns the list, and that one which fails is logged and the others are told. Never waits.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Generic, ParamSpec

if TYPE_CHECKING:
    from collections.abc import Callable

_log = logging.getLogger("neuro.cluster")
Arguments = ParamSpec("Arguments")


class Signal(Generic[Arguments]):
    """Calls its listeners in the order in which they came."""

    def __init__(self) -> None:
        self._listeners: list[Callable[Arguments, None]] = []

    def watch(self, listener: Callable[Arguments, None]) -> Callable[[], None]:
        """Adds a listener; the result takes it away again."""
        self._listeners.append(listener)

        def leave() -> None:
            if listener in self._listeners:
                self._listeners.remove(listener)

        return leave

    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> None:
        for listener in list(self._listeners):
            try:
                listener(*args, **kwargs)
            except Exception:  # noqa: BLE001  (the next one must be told)
                _log.exception("control plane listener failed")

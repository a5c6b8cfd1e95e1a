"""Synchronous callback list in which a failing callback is logged and the others still run."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

_log = logging.getLogger("neuro.cluster")


class Signal[**Arguments]:
    """List of callbacks. Calling it calls each of them in registration order."""

    def __init__(self) -> None:
        self._listeners: list[Callable[Arguments, None]] = []

    def watch(self, listener: Callable[Arguments, None]) -> Callable[[], None]:
        """Register a callback and return a function that unregisters it."""
        self._listeners.append(listener)

        def unsubscribe() -> None:
            if listener in self._listeners:
                self._listeners.remove(listener)

        return unsubscribe

    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> None:
        for listener in list(self._listeners):
            try:
                listener(*args, **kwargs)
            except Exception:  # noqa: BLE001  (the other listeners must still run)
                _log.exception("control plane listener failed")

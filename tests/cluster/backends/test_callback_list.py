"""The list of callbacks through which the control plane notifies its listeners."""

from __future__ import annotations

from neuro.cluster.backends.callback_list import Signal


def test_listener_that_fails_or_unsubscribes_does_not_affect_the_next() -> None:
    signal: Signal[[int]] = Signal()
    received: list[int] = []

    def fail(_value: int) -> None:
        unsubscribe()
        raise RuntimeError

    unsubscribe = signal.watch(fail)
    unsubscribe_last = signal.watch(received.append)
    signal(1)
    unsubscribe_last()
    unsubscribe_last()
    signal(2)
    assert received == [1]

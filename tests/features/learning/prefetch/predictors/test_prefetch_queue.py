"""The background request queue yields to client traffic."""

from __future__ import annotations

import random

import pytest

from neuro.features.learning.actions.prefetch_queue import (
    CLIENT_FETCHES_MAX,
    CLIENT_WINDOW_S,
    PAUSE_S,
    PAUSE_S_MAX,
    WAITING_MAX,
    WINDOW_MAX,
    PrefetchQueue,
    PrefetchRequest,
)


def want(name: int, *, worth: float = 1, origin: str = "o", client: int = 0) -> PrefetchRequest:
    return PrefetchRequest(b"%d" % name, origin, worth, deadline_s=1_000, client=client)


def run(queue: PrefetchQueue, now_s: float, taken_s: float, status: int = 200) -> int:
    """Run one round with an origin latency of `taken_s`, and return the number of fetches."""
    begun, _ = queue.pop_ready(now_s)
    for wanted in begun:
        queue.end(wanted, now_s, status=status, latency_s=taken_s)
    return len(begun)


def test_nothing_is_fetched_twice_at_a_time() -> None:
    queue, first = PrefetchQueue(), want(1)
    assert queue.offer(first, 0) is None
    again = want(1)
    assert queue.offer(again, 0) is again
    queue.pop_ready(0)
    assert queue.offer(again, 0) is again
    queue.end(first, 0, status=200, latency_s=0.01)
    assert queue.offer(again, 0) is None


def test_highest_benefit_goes_first_and_lowest_is_dropped() -> None:
    queue = PrefetchQueue()
    for name in range(WAITING_MAX):
        assert queue.offer(want(name, worth=name + 1), 0) is None
    worthless = want(WAITING_MAX, worth=0.5)
    assert queue.offer(worthless, 0) is worthless
    begun, _ = queue.pop_ready(0)
    assert [wanted.priority for wanted in begun] == [WAITING_MAX, WAITING_MAX - 1]


def test_window_grows_while_latency_stays_low() -> None:
    queue = PrefetchQueue()
    counts = []
    for turn in range(100):
        for name in range(60):
            queue.offer(want(turn * 100 + name), 0)
        counts.append(run(queue, 0, taken_s=0.02))
    assert counts[0] == 2
    assert counts[-1] == WINDOW_MAX


def test_pages_that_differ_in_latency_do_not_look_like_congestion() -> None:
    queue, rng, windows = PrefetchQueue(), random.Random(1), []
    for name in range(900):
        queue.offer(want(name), name)
        run(queue, name, taken_s=0.3 * rng.lognormvariate(0, 0.5))
        windows.append(queue.origins["o"].window)
    assert sum(windows) / len(windows) > 12


def test_queue_backs_off_from_a_slowing_origin() -> None:
    queue = PrefetchQueue()
    for name in range(900):
        queue.offer(want(name), 0)
    for _ in range(30):
        run(queue, 0, taken_s=0.02)
    before = queue.origins["o"].window
    assert run(queue, 0, taken_s=0.5) > 4
    assert queue.origins["o"].window < 1
    assert before > 4


def test_slow_origin_gets_few_requests_until_it_recovers() -> None:
    queue = PrefetchQueue()
    for name in range(500):
        queue.offer(want(name), 0)
    for _ in range(5):
        run(queue, 0, taken_s=0.02)
    while_slow = sum(run(queue, now_s / 4, taken_s=0.5) for now_s in range(1, 241))
    assert while_slow < 0.15 * 60 / 0.5  # Relative to back-to-back fetches.
    after = [run(queue, 60 + now_s / 4, taken_s=0.02) for now_s in range(1, 121)]
    assert max(after) > 4


def test_an_origin_that_served_within_a_millisecond_is_known_to_be_slow_later() -> None:
    queue = PrefetchQueue()
    for now_s, taken_s in enumerate((0.0, 0.0, 1.0, 1.0)):
        queue.offer(want(now_s), 10 * now_s)
        assert run(queue, 10 * now_s, taken_s) == 1
    assert queue.origins["o"].window < 2


def test_failing_slow_origin_gets_no_more_requests() -> None:
    queue = PrefetchQueue()
    for now_s, taken_s in enumerate((0.02, 1.0, 1.0, 1.0)):
        queue.offer(want(now_s), 10 * now_s)
        assert run(queue, 10 * now_s, taken_s) == 1
    before = queue.origins["o"].window
    queue.offer(want(9), 100)
    assert run(queue, 100, 0, status=503) == 1
    assert queue.origins["o"].window == before < 1


def test_a_clock_that_is_set_back_makes_no_rest_or_pause_longer() -> None:
    queue = PrefetchQueue()
    queue.offer(want(1), 900)
    assert run(queue, 900, taken_s=0.02) == 1
    queue.offer(want(2), 0)
    assert run(queue, 0, taken_s=0.02, status=503) == 1
    queue.pop_ready(-900)
    assert queue.offer(want(3), -900 + PAUSE_S - 1) is not None
    assert queue.offer(want(3), -900 + PAUSE_S) is None


@pytest.mark.parametrize("status", [429, 503, 0])
def test_retry_after_is_honored(status: int) -> None:
    queue = PrefetchQueue()
    queue.offer(want(1), 0)
    (begun,), _ = queue.pop_ready(0)
    queue.end(begun, 0, status=status, retry_after_s=120)
    other = want(2)
    assert queue.offer(other, 119) is other
    assert queue.offer(want(3, origin="another"), 119) is None
    assert queue.offer(other, 121) is None


def test_pause_requested_by_the_origin_is_bounded() -> None:
    queue = PrefetchQueue()
    for retry_after_s, until_s in ((0, PAUSE_S), (10**9, PAUSE_S_MAX)):
        queue.origins.clear()
        queue.offer(want(1), 0)
        (begun,), _ = queue.pop_ready(0)
        queue.end(begun, 0, status=503, retry_after_s=retry_after_s)
        assert queue.origins["o"].paused_until_s == until_s


def test_one_client_makes_the_node_fetch_only_so_much() -> None:
    queue = PrefetchQueue()
    taken = [queue.offer(want(name, client=7), 0) is None for name in range(100)]
    assert sum(taken) == CLIENT_FETCHES_MAX
    assert queue.offer(want(200, client=8), 0) is None
    assert queue.offer(want(201, client=7), CLIENT_WINDOW_S) is None
    assert queue.offer(want(202, client=9), 2 * CLIENT_WINDOW_S - 1) is None
    assert list(queue._clients) == [7, 9]  # A window that has ended takes no memory.


def test_what_is_too_late_is_not_fetched() -> None:
    queue = PrefetchQueue()
    wanted = want(1)
    queue.offer(wanted, 0)
    assert queue.pop_ready(1_000) == ([], [wanted])


@pytest.mark.parametrize(
    ("fast", "status"),
    [(b"/app-{n}.js", 200), (b"/fast-page", 200), (b"/slow-page", 304)],
    ids=["scripts", "another page", "revalidations"],
)
def test_fast_responses_do_not_make_slow_pages_look_congested(fast: bytes, status: int) -> None:
    queue = PrefetchQueue()

    def fetch(target: bytes, now_s: float, taken_s: float, status: int = 200) -> None:
        queue.offer(PrefetchRequest(b"http://site.test" + target, "o", 1, 1_000), now_s)
        assert run(queue, now_s, taken_s, status) == 1

    for turn in range(600):
        fetch(fast.replace(b"{n}", b"%d" % turn), turn, 0.001, status)
        fetch(b"/slow-page", turn, 0.4)
    assert queue.origins["o"].window == WINDOW_MAX
    for _ in range(3):
        fetch(fast.replace(b"{n}", b"0"), 600, 0.001, status)
        fetch(b"/slow-page", 600, 1.0)
    assert queue.origins["o"].window == WINDOW_MAX / 2

"""What the predictor learns from sessions, and its resistance to poisoning."""

from __future__ import annotations

import random
from array import array

import pytest

from neuro.learning.prefetch.predictors.online_predictor import Predictor, PredictorOptions
from neuro.native import INPUT_COUNT, WEIGHT_COUNT, run_weights

SMALL = PredictorOptions(urls_max=64, clients_max=8, contexts_max=64, samples_max=32)
HOUR_S = 3600.0


def visit(predictor: Predictor, client: int, urls: list[str], at_s: float) -> None:
    for step, url in enumerate(urls):
        predictor.observe(client, url, at_s + step, 1_000, is_page=url.endswith(".html"))


def test_next_page_of_earlier_clients_comes_first() -> None:
    predictor = Predictor()
    for client in range(1, 21):
        visit(predictor, client, ["/a.html", "/b.html", "/c.html"], client * 10.0)
        visit(predictor, 100 + client, ["/x.html", f"/{client}.html"], client * 10.0)
    visit(predictor, 999, ["/a.html"], 300.0)
    assert predictor.candidates(999, 301.0, p_min=0)[0].url == "/b.html"
    assert predictor.successors("/a.html")[0][:2] == ("/b.html", 20)


def test_page_predicts_its_subresources() -> None:
    predictor = Predictor()
    parts = ["/site.css", "/logo.png", "/app.js"]
    for client in range(1, 11):
        visit(predictor, client, ["/a.html", *parts], client * 10.0)
    visit(predictor, 999, ["/a.html", "/site.css"], 300.0)
    found = {each.url for each in predictor.candidates(999, 302.0, p_min=0)[:3]}
    assert {"/logo.png", "/app.js"} <= found


def test_session_ends_after_half_an_hour_of_silence() -> None:
    predictor = Predictor()
    visit(predictor, 1, ["/a.html", "/b.html"], 0)
    visit(predictor, 1, ["/c.html"], HOUR_S)
    assert predictor.successors("/b.html") == []
    assert predictor.candidates(1, 2 * HOUR_S) == []


def test_repeating_client_counts_once() -> None:
    """100,000 requests from one client have no more effect than its first three."""
    predictor = Predictor()
    for client in range(1, 6):
        visit(predictor, client, ["/a.html", "/b.html"], client * 10.0)
    for step in range(100_000):
        url = ("/a.html", "/evil.html", "/worse.html")[step % 3]
        predictor.observe(666, url, 100 + step / 5, 1_000, is_page=True)
    after_a = {each.url: each.sessions for each in predictor.successors("/a.html")}
    assert after_a == {"/b.html": 5, "/evil.html": 1}
    visit(predictor, 999, ["/a.html"], 30_000.0)
    assert predictor.candidates(999, 30_001.0, p_min=0)[0].url == "/b.html"


def test_pattern_of_one_client_is_predicted_only_for_it() -> None:
    """The client alternates between two pages, while other clients each go elsewhere once."""
    predictor = Predictor()
    for client in range(1, 30):
        visit(predictor, client, ["/a.html", f"/{client % 7}.html"], client * 5.0)
    visit(predictor, 500, ["/a.html", "/own.html"] * 40 + ["/a.html"], 200.0)
    predictor.predict(500, 282.0)
    assert "/own.html" in predictor.next_probabilities(500, 282.0)
    visit(predictor, 501, ["/a.html"], 283.0)
    chances = predictor.next_probabilities(501, 284.0)
    assert chances["/own.html"] < max(chances.values())


def test_client_that_works_through_a_list_is_followed_by_name() -> None:
    """URLs that it already fetched are excluded, however old the list is."""
    predictor = Predictor()
    names = [f"/list/{chr(97 + index)}.tar" for index in range(20)]
    for client, name in enumerate(reversed(names), 1):
        visit(predictor, client, [name], client * 10.0)
    for client in range(100, 150):
        visit(predictor, client, [f"/popular/{client % 45}.html"], 300.0)
    had = [names[0], names[3], names[1], names[2]]
    visit(predictor, 999, had, 400.0)
    found = {each.url for each in predictor.candidates(999, 405.0, p_min=0)}
    assert set(names[4:9]) <= found
    assert not set(names[9:14]) & found


def test_bots_are_not_learned_from() -> None:
    """This applies from the 600th request in a minute. The bot's URLs are still recorded."""
    predictor = Predictor()
    urls = [f"/{number}.html" for number in range(2_000)]
    for step, url in enumerate(urls):
        predictor.observe(1, url, step / 100, 1_000, is_page=True)
    assert predictor.successors(urls[1_000]) == []


def test_unknown_client_has_no_session() -> None:
    predictor = Predictor()
    visit(predictor, 0, ["/a.html", "/b.html"], 0)
    assert predictor.successors("/a.html") == []
    assert predictor.candidates(0, 3.0) == []


@pytest.mark.parametrize("seed", range(2))
def test_bounds_hold_whatever_comes(seed: int) -> None:
    """With small tables and many new clients, every predicted URL must be a known one."""
    rng = random.Random(seed)
    predictor = Predictor(SMALL)
    now_s = 0.0
    for _ in range(2_500):
        now_s += rng.choice([0, 0.1, 5, 400]) if rng.random() < 0.99 else 2_000
        number = int(rng.paretovariate(0.5)) % 5_000
        url = f"{rng.choice(['', 'https://a.example', 'x'])}/{number % 7}/p{number}.html"
        client = rng.randrange(30)
        predictor.observe(client, url, now_s, rng.randrange(1 << 40), rng.random() < 0.5)
        known = set(predictor._model.urls())
        assert len(known) <= 64
        found = predictor.candidates(client, now_s, p_min=0)
        assert {each.url for each in found} <= known
        assert all(0 < each.p <= 1 for each in found)
        if rng.random() < 0.02:
            assert predictor.forget_urls(url) == 1
            assert predictor.forget_client(client) == (client != 0)
        predictor.learn()


def test_forgotten_url_is_named_no_more() -> None:
    predictor = Predictor()
    visit(predictor, 1, ["/a.html", "/secret/b.html", "/secret/c.html"], 0)
    assert predictor.forget_urls("/secret/") == 2
    visit(predictor, 2, ["/a.html"], 10)
    assert [each.url for each in predictor.candidates(2, 11, p_min=0)] == ["/a.html"]
    assert predictor.successors("/a.html") == []


def test_gradient_agrees_with_finite_differences() -> None:
    rng = random.Random(5)
    weights = array("f", (rng.uniform(-0.4, 0.4) for _ in range(WEIGHT_COUNT)))
    inputs = array("f", (rng.uniform(-2, 2) for _ in range(INPUT_COUNT)))
    output, slopes = run_weights(weights, inputs)
    step = 2e-3
    for place in rng.sample(range(WEIGHT_COUNT), 300):
        moved = array("f", weights)
        moved[place] += step
        above, _ = run_weights(moved, inputs)
        moved[place] -= 2 * step
        below, _ = run_weights(moved, inputs)
        # If a hidden unit crosses 0 in between, the one-sided differences disagree and one is
        # right.
        sides = [(above - below) / 2 / step, (above - output) / step, (output - below) / step]
        assert min(abs(side - slopes[place]) for side in sides) < 5e-3

"""Turns a list of page views into training examples for the next-page model.

The views are replayed through the same code that counts clicks and proposes next pages on a node.
The counts start empty, and each example depends only on earlier views.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from neuro import native
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

TABLE_BYTES: Final = 96 << 20
OTHER: Final = native.CANDIDATES_MAX
"""The training label of a page view after which the visitor left, or opened a page that was not
among the proposed next pages. Any other label is the index of the opened page.
"""


class View(NamedTuple):
    """One page view in the training data: its time, a client ID that is not 0, and the URL with its
    scheme and host.
    """

    at_s: float
    client: int
    url: bytes


class Examples(NamedTuple):
    """Training data for the next-page model: for each page view, in time order, the model's inputs
    and the page that the visitor opened next.
    """

    tokens: np.ndarray  # float16 [views, HISTORY_MAX, TOKEN_SIZE]
    features: np.ndarray  # float16 [views, CANDIDATES_MAX, FEATURE_COUNT]
    labels: np.ndarray  # int64 [views]: the candidate that was viewed next, or OTHER
    is_click: np.ndarray  # bool [views]: whether any page was viewed next
    clients: np.ndarray  # uint64 [views]
    rule: np.ndarray  # float32 [views, CANDIDATES_MAX]: the hand rule's probabilities

    def select(self, part: slice) -> Examples:
        """Return a slice of the training examples, without copying their arrays."""
        return Examples(*(column[part] for column in self))


class Selection(NamedTuple):
    """The next pages that one predictor finds likeliest after each page view, and whether the
    visitor opened them. It scores a model offline in the same way as a node does.
    """

    probabilities: np.ndarray  # float32 [views, SENT_PAGES_MAX]; 0 if there is no such page
    is_clicked: np.ndarray  # bool [views, SENT_PAGES_MAX]

    @property
    def is_sent(self) -> np.ndarray:
        """Whether each predicted page is likely enough that a node would advise the browser to
        prefetch it: bool [views, SENT_PAGES_MAX].
        """
        is_sent: np.ndarray = self.probabilities >= native.SENT_PROBABILITY_MIN
        return is_sent

    @property
    def is_used(self) -> np.ndarray:
        """Whether, after each page view, the visitor opened a page that the browser would have been
        advised to prefetch: bool [views].
        """
        is_used: np.ndarray = (self.is_sent & self.is_clicked).any(1)
        return is_used

    @property
    def rewards(self) -> np.ndarray:
        """The predictor's score for each page view: 1 if the visitor next opened a page that the
        browser would have prefetched, minus `SENT_PROBABILITY_MIN` per prefetched page. float64
        [views].
        """
        prices = native.SENT_PROBABILITY_MIN * self.is_sent.sum(1)
        rewards: np.ndarray = self.is_used.astype(float) - prices
        return rewards


class _Unlabeled(NamedTuple):
    """A training example that has no label yet, because the replay has not reached its client's
    next page view.
    """

    row: int
    at_s: float
    candidates: list[native.Url]


def hash_url(url: bytes) -> int:
    """Return a 64-bit hash of a URL, which replaces the engine's hash of the cache key when page
    views are replayed for training.
    """
    return int.from_bytes(blake2b(url, digest_size=8).digest())


def replay(
    views: Sequence[View], links: Mapping[bytes, Sequence[bytes]]
) -> Iterator[tuple[native.Navigation, native.NextPages | None]]:
    """Replay page views through an initially empty predictor, as a node would process them.

    After each view, yields the predictor's state and the possible next pages. The latter are None
    for a reload or a bot.
    """
    navigation = native.Navigation(TABLE_BYTES)
    navigation.predicts_requests = False
    for at_s, client, key in views:
        key_hash = hash_url(key)
        url = navigation.urls.find(key_hash)
        if url is None:
            host = split_key(key).authority
            url = navigation.urls.add(key_hash, key, host, is_document=True)
            navigation.urls.set_links(url, [hash_url(link) for link in links.get(key, ())])
        navigation.record(client, url, at_s)
        predictions = navigation.pop_page_views()
        yield navigation, predictions[0] if predictions else None


def make_examples(
    views: Sequence[View],
    links: Mapping[bytes, Sequence[bytes]],
    is_wanted: Callable[[int], bool] = lambda _: True,
) -> Examples:
    """Turn page views into training examples, each labeled with the page that its client opened
    next.

    Args:
        links: The URLs that each page links to.
        is_wanted: Whether the view with an index becomes an example. The other views only update
            the click counts, from which the inputs of later examples are computed.
    """
    wanted = list(map(is_wanted, range(len(views))))
    examples = _allocate_examples(wanted.count(True))
    count = 0
    unlabeled: dict[int, _Unlabeled] = {}  # By client.
    for view, is_example, (_, pages) in zip(views, wanted, replay(views, links), strict=True):
        if pages is None:
            continue
        previous = unlabeled.pop(view.client, None)
        if previous is not None and view.at_s - previous.at_s <= native.SESSION_GAP_S:
            examples.is_click[previous.row] = True
            examples.labels[previous.row] = _find_label(previous.candidates, view.url)
        if is_example and pages.has_inputs:
            tokens, features = native.pack_inputs([pages])
            examples.tokens[count] = _unpack(tokens, examples.tokens.shape[1:])
            examples.features[count] = _unpack(features, examples.features.shape[1:])
            examples.clients[count] = view.client
            by_rule = [p for _, p in pages.rank(by_rule=True)]  # The order is that of `pages.urls`.
            examples.rule[count, : len(by_rule)] = by_rule
            unlabeled[view.client] = _Unlabeled(count, view.at_s, pages.urls)
            count += 1
    return examples.select(slice(count))


def select_likeliest(probabilities: np.ndarray, labels: np.ndarray) -> Selection:
    """Return the `SENT_PAGES_MAX` likeliest next pages of each page view, and whether each was
    opened.

    Args:
        probabilities: Those of the possible next pages: float32 [views, CANDIDATES_MAX].
        labels: For each view, the index of the page that was opened next.
    """
    candidates = np.argsort(-probabilities, kind="stable")[:, : native.SENT_PAGES_MAX]
    return Selection(
        np.take_along_axis(probabilities, candidates, 1), candidates == labels[:, None]
    )


def _allocate_examples(count: int) -> Examples:
    return Examples(
        tokens=np.zeros((count, native.HISTORY_MAX, native.TOKEN_SIZE), np.float16),
        features=np.zeros((count, native.CANDIDATES_MAX, native.FEATURE_COUNT), np.float16),
        labels=np.full(count, OTHER),
        is_click=np.zeros(count, bool),
        clients=np.zeros(count, np.uint64),
        rule=np.zeros((count, native.CANDIDATES_MAX), np.float32),
    )


def _find_label(candidates: list[native.Url], viewed_key: bytes) -> int:
    keys = [url.key for url in candidates]
    return keys.index(viewed_key) if viewed_key in keys else OTHER


def _unpack(data: bytes, shape: tuple[int, ...]) -> np.ndarray:
    return np.frombuffer(data, np.float32).reshape(shape)

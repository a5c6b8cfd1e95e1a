"""What was fetched before anybody asked, and what was learned for it."""

from __future__ import annotations

from typing import Annotated, NotRequired, TypedDict


class Outcomes(TypedDict):
    """What became of one kind of fetches ahead, since the start."""

    fetched: int
    confirmed: Annotated[int, "of them, by a 304"]
    late: Annotated[int, "somebody asked before the answer was there"]
    failed: int
    used: int
    wasted: int
    saved: Annotated[int, "visitors who did not wait for an origin"]
    fetched_bytes: int
    used_bytes: int
    wasted_bytes: int


class Refresh(Outcomes):
    """Objects renewed before they end."""

    followed: Annotated[int, "objects watched"]
    changed_share: Annotated[float, "of renewals that brought another body"]
    probabilities: Annotated[
        list[list[float]],
        "that an object is asked for again, by requests in this lifetime and in the one before",
    ]


class Expert(TypedDict):
    """One who foresees requests: how often the next was among its first 1, 5 or 10 guesses."""

    name: str
    top1: float
    top5: float
    top10: float


class Next(Outcomes):
    """Likely next requests."""

    evaluated: NotRequired[int]
    experts: NotRequired[list[Expert]]


class RequestCounts(TypedDict):
    """How many requests next pages were learned from since the start, and why not the others."""

    learned: int
    cookie: Annotated[int, "with one that may mean a login"]
    bot: int
    ineligible: Annotated[int, "no GET of a site, or with credentials or a signature"]
    not_stored: Annotated[int, "the answer is no whole response in the shared cache"]
    private_url: Annotated[int, "with signs of a secret, excluded, or gone from the cache"]
    too_many: Annotated[int, "under load fewer clients are looked at"]


class FetchQueue(TypedDict):
    """Of fetches ahead."""

    waiting: int
    running: int


class Prediction(TypedDict):
    """What is fetched ahead, what came of it, and what it may cost now."""

    enabled: Annotated[bool, "false: there is nothing else"]
    threshold: NotRequired[float]
    budgets: NotRequired[Annotated[dict[str, float], "what is left of each budget, 0 to 1"]]
    refresh: NotRequired[Refresh]
    next: NotRequired[Next]
    requests: NotRequired[RequestCounts]
    subresources: NotRequired[Annotated[Outcomes, "what pages name and browsers will ask for"]]
    sequences: NotRequired[Annotated[Outcomes, "next segments and pages, by name or number"]]
    queue: NotRequired[FetchQueue]


class Successor(TypedDict):
    """Where visitors go from a URL."""

    url: str
    sessions: Annotated[float, "visits that were seen, older ones count for less"]
    share: Annotated[float, "of the visits"]
    state: NotRequired[Annotated[str, "whether it is stored"]]


class Successors(TypedDict):
    """Where visitors of a URL go next."""

    url: str
    successors: list[Successor]


class Forget(TypedDict):
    """What to forget: one of these."""

    url_prefix: NotRequired[Annotated[str, "the start of URLs, on all nodes: http://HOST/..."]]
    client: NotRequired[Annotated[str, "an address, on this node"]]


class Forgotten(TypedDict):
    """How much was forgotten."""

    forgotten: int
    is_replicated: NotRequired[Annotated[bool, "false: repeat it, there was no quorum"]]


class Step(TypedDict):
    """A page of a visit."""

    url: str
    after_s: float


class Pattern(TypedDict):
    """A visit, without the visitor."""

    client: str
    started_at: str
    steps: list[Step]


class Patterns(TypedDict):
    """The newest access patterns that are kept, the newest last."""

    sessions: list[Pattern]

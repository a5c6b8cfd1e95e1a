"""Schemas of the admin API for prefetch results, predicted next requests and the client sessions
that are recorded as training data.
"""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict, get_args

from neuro.edge.parsing.status import Parsing
from neuro.telemetry.schemas.node_stats import LearningCpu
from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
    Nested,
)

PrefetchKind = Literal["next", "subresources", "sequences", "purged"]
PREFETCH_KINDS: tuple[PrefetchKind, ...] = get_args(PrefetchKind)
"""The fields of the status `Prediction` that each count one kind of prefetch. Every prefetch is in
exactly one of them, so their sum is the total.
"""


_RESULTS = Counter(
    "prediction_results",
    "Prefetch results: `confirmed` (the origin returned 304), `late`, `failed`, `used`, "
    "`wasted`, and `saved` (misses avoided)",
    by="result",
)
_BYTES = Counter(
    "prediction_bytes",
    "Prefetched body bytes: `fetched`, and of these `used` and `wasted`",
    by="result",
)


class Outcomes(TypedDict):
    """Counters for one kind of prefetch since the node started: how many objects were fetched from
    the origin before a client requested them, and how many of those were then used or wasted.
    """

    fetched: Annotated[
        int,
        Counter(
            "prediction_fetches",
            "Prefetch requests by kind: `refresh` (refresh-ahead), `next` (predicted next "
            "request), `subresources`, `sequences` or `purged` (popular pages after a purge)",
        ),
    ]
    confirmed: Annotated[
        int, "Fetches to which the origin responded with 304", _RESULTS.series("confirmed")
    ]
    late: Annotated[
        int, "Fetches still in progress when a client requested the object", _RESULTS.series("late")
    ]
    failed: Annotated[int, _RESULTS.series("failed")]
    used: Annotated[int, _RESULTS.series("used")]
    wasted: Annotated[int, "Fetches that were never used", _RESULTS.series("wasted")]
    saved: Annotated[int, "Misses avoided", _RESULTS.series("saved")]
    saved_s: Annotated[
        float, "Waiting time of the avoided misses, each at its object's time to first byte"
    ]
    fetched_bytes: Annotated[int, _BYTES.series("fetched")]
    used_bytes: Annotated[int, _BYTES.series("used")]
    wasted_bytes: Annotated[int, _BYTES.series("wasted")]


class Refresh(Outcomes):
    """Results of refresh-ahead, which revalidates popular objects shortly before they expire, so
    that the next client does not wait for the origin.
    """

    followed: Annotated[int, "Objects being tracked"]
    changed_share: Annotated[float, "Share of revalidations that returned a different body"]
    probabilities: Annotated[
        list[list[float]],
        "Probability that an object is requested again, by its number of requests in the "
        "current TTL period and by how many earlier periods had requests",
    ]


class LoadedModel(TypedDict):
    """The GPT-2 model with which this node predicts the page that a visitor opens next."""

    name: Annotated[str, "`pretrained`, a model ID, or empty if only the hand rule is available"]
    error: Annotated[str, "Why the selected model is not in use"]


def _count_correct(accuracy: Accuracy) -> dict[str, int]:
    shares = {"chosen": accuracy["recall"], "baseline": accuracy["rule_recall"]}
    return {kind: round(share * accuracy["clicks"]) for kind, share in shares.items()}


class Accuracy(TypedDict):
    """How well the node has predicted the page that a visitor opens next, since it started.

    The likeliest pages are selected for the browser to prefetch. They are chosen either by GPT-2 or
    by the hand rule, a hand-written formula that also serves as the comparison.
    """

    urls: Annotated[int, "URLs in the table of click counts"]
    table_bytes: Annotated[int, "Memory used by the table of click counts"]
    clicks: Annotated[
        int,
        "Views of a cached page that followed another one, with or without a prediction. An "
        "estimate while only some clients are processed",
        Counter("prediction_clicks"),
    ]
    recall: Annotated[
        float,
        "Share of those clicks on a page that was selected for the browser, 0 to 1. These are the "
        "2 likeliest pages, if their probability is at least 10%, whether or not they are cached",
        Counter(
            "prediction_correct_clicks",
            "Clicks on a page that was selected for the browser by the predictor in effect "
            "(`chosen`), or would have been by the hand rule (`baseline`)",
            by="kind",
            read=_count_correct,
        ),
    ]
    rule_recall: Annotated[float, "The `recall` that the hand rule alone would have had, 0 to 1"]
    pages_per_view: Annotated[float, "Mean number of selected pages per predicted view"]
    rule_pages_per_view: Annotated[
        float, "Mean number of pages per view that the hand rule would select"
    ]
    model_share: Annotated[float, "Share of the clicks before which GPT-2 decided, 0 to 1"]
    predictor: Annotated[
        Literal["model", "rule"],
        "Whether GPT-2 or the hand rule decides now",
        Gauge(
            "prediction_model_active",
            "1 while GPT-2 selects the next pages, and 0 while the hand rule does",
            read=lambda accuracy: accuracy["predictor"] == "model",
        ),
    ]
    recent_gain: Annotated[
        float,
        "GPT-2's reward minus the hand rule's, per view, over about the last 4,096 views. A "
        "selected page costs 0.1, and earns 1 if it is opened next",
    ]
    model: LoadedModel


class Next(Outcomes, Accuracy):
    """Results of prefetching the pages that visitors are predicted to open next, together with the
    accuracy of those predictions.
    """


class RequestCounts(TypedDict):
    """The number of client requests from which next-page prediction has learned since the node
    started, and the numbers that it skipped, by reason.
    """

    learned: int
    cookie: Annotated[int, "Had a session cookie"]
    bot: Annotated[int, "Came from a bot or had no `User-Agent`"]
    ineligible: Annotated[
        int, "Not a GET request for a site, or had credentials or a URL signature"
    ]
    not_stored: Annotated[int, "The response was not a complete response in the shared cache"]
    private_url: Annotated[
        int, "The URL appears to contain a secret, is excluded, or is no longer cached"
    ]
    too_many: Annotated[int, "Skipped to save CPU time"]


class PrefetchOrigin(TypedDict):
    """How many prefetch requests the node may currently send to one origin at once, and for how
    long prefetching from that origin is paused.
    """

    url: str
    window: Annotated[int, "Concurrent prefetches allowed"]
    paused_for_s: Annotated[int, "The longest remaining pause of a site with this origin"]


class FetchQueue(TypedDict):
    """The state of the queues in which prefetches and cache warming requests wait to be sent to an
    origin, added up over all sites.
    """

    waiting: int
    running: int
    held: Annotated[int, "Waiting requests that the node's limits on requests or bytes hold back"]
    rejected: Annotated[
        dict[str, int],
        "Dropped prefetches by reason",
        Counter(
            "prediction_rejected",
            "Prefetches dropped from the queue: `twice` (duplicate), `full`, `client` (per-client"
            " limit), `budget`, `paused` (origin backoff) or `late`",
            by="reason",
        ),
    ]
    origins: list[PrefetchOrigin]


class Hints(TypedDict):
    """Counters of prefetching by browsers. The node sends a browser speculation rules, which name
    the pages to load before a click, and counts what was loaded and what was then displayed.
    """

    rules: Annotated[int, "Page views for which a browser requested rules"]
    prefetched: Annotated[
        int,
        "Pages that browsers prefetched, by prediction or on hover",
        Counter("browser_prefetches", "Pages sent to browsers before a click"),
    ]
    declined: Annotated[
        int,
        "Prefetches that the cache could not serve",
        Counter("browser_prefetches_declined", "Browser prefetches without a hit"),
    ]
    used: Annotated[
        int,
        "Prefetched pages that were then displayed",
        Counter("browser_prefetches_used", "Clicks on a page that the browser had"),
    ]
    prefetched_bytes: Annotated[
        int, Counter("browser_prefetch_bytes", "Body bytes of browser prefetches")
    ]
    used_bytes: Annotated[
        int, Counter("browser_prefetch_used_bytes", "Prefetched bytes then displayed")
    ]
    images: Annotated[
        int, Counter("browser_image_preloads", "Main images that browsers loaded before a click")
    ]
    used_images: Annotated[
        int,
        Counter("browser_image_preloads_used", "Clicks on a prefetched page with such an image"),
    ]
    image_bytes: Annotated[
        int,
        Counter(
            "browser_image_preload_bytes",
            "Size of the preloaded images, including those that a browser had already cached",
        ),
    ]


TrainingState = Literal[
    "collecting", "training", "active", "not_better", "failed", "unavailable", "standby"
]


class Training(TypedDict):
    """The progress of automatic training for one model, which is GPT-2 for next-page prediction or
    the eviction policy. The node collects data, and starts a training job once it has enough.
    """

    name: str
    title: str
    state: Annotated[TrainingState, "`standby` means that this node does not train the model"]
    detail: Annotated[str, "The progress, the metrics of the last evaluation, or the reason"]
    is_active: Annotated[bool, "Whether a trained model is in use, also during the next job"]
    collected: Annotated[int, "Amount of training data"]
    required: Annotated[int, "Amount of training data from which a job starts"]
    next_job_in_s: Annotated[int, "Minimum time until the next job"]


_OUTCOMES = Nested(Outcomes, by="kind")


class Prediction(TypedDict):
    """The results of each kind of prefetch on this node, and how much remains of the budget that
    limits the origin time which prefetches may use.
    """

    enabled: Annotated[bool, "If false, all other fields are absent"]
    threshold: NotRequired[
        Annotated[
            float,
            "Minimum expected benefit of a prefetch; rises as `budget` runs out",
            Gauge(
                "prediction_threshold",
                "Minimum expected benefit of a prefetch; rises as the budget runs out",
            ),
        ]
    ]
    hits_lost: NotRequired[
        Annotated[
            int,
            "Misses because an object was fetched, and expired, early",
            Counter("prediction_hits_lost"),
        ]
    ]
    budget: NotRequired[
        Annotated[
            float,
            "Remaining share of the origin time that prefetches may spend, 0 to 1, for the site "
            "with the least left",
            Gauge("prediction_budget_ratio"),
        ]
    ]
    refresh: NotRequired[Annotated[Refresh, _OUTCOMES.series("refresh")]]
    next: NotRequired[Annotated[Next, _OUTCOMES.series("next"), Nested(Accuracy)]]
    from_model: NotRequired[
        Annotated[Outcomes, "The part of `next` to which GPT-2 gave the highest probability"]
    ]
    requests: NotRequired[RequestCounts]
    subresources: NotRequired[
        Annotated[
            Outcomes,
            "Prefetches of the scripts, stylesheets and images that pages reference",
            _OUTCOMES.series("subresources"),
        ]
    ]
    sequences: NotRequired[
        Annotated[
            Outcomes,
            "Prefetches of the next segment or page in a numbered or named sequence",
            _OUTCOMES.series("sequences"),
        ]
    ]
    purged: NotRequired[
        Annotated[Outcomes, "Fetches of popular pages after a purge", _OUTCOMES.series("purged")]
    ]
    queue: NotRequired[Annotated[FetchQueue, Nested(FetchQueue)]]
    hints: NotRequired[Annotated[Hints, Nested(Hints)]]
    cpu: NotRequired[Annotated[LearningCpu, Nested(LearningCpu)]]
    parsing: NotRequired[Annotated[Parsing, Nested(Parsing)]]
    training: NotRequired[list[Training]]


class Successor(TypedDict):
    """A URL that clients have requested next after a given URL, with how often they did and whether
    the node may prefetch it.
    """

    url: str
    sessions: Annotated[float, "Observed sessions; older ones have less weight"]
    share: Annotated[float, "Share of the sessions, 0 to 1"]
    state: Annotated[str, "`stored` or `missing` in the cache"]
    may_fetch: Annotated[bool, "Whether the URL is eligible for prefetching"]


class Successors(TypedDict):
    """The URLs that clients have requested next after a given URL, as learned for prefetching."""

    url: str
    successors: list[Successor]


class Forgotten(TypedDict):
    """The result of a request to delete what next-page prediction has learned about some URLs or
    from one client.
    """

    forgotten: int
    is_replicated: NotRequired[
        Annotated[
            bool,
            "False if the other nodes were not notified because there was no quorum; repeat the "
            "request",
        ]
    ]


class Step(TypedDict):
    """One page view in a recorded browsing session: its URL, and the seconds since the session
    began.
    """

    url: str
    after_s: float


class Pattern(TypedDict):
    """An access pattern: the public pages that one anonymized client viewed in one session, in
    order. Such sessions are the training data for next-page prediction.
    """

    client: str
    started_at: str
    steps: list[Step]


class Patterns(TypedDict):
    """The most recent anonymized browsing sessions (access patterns) that the cluster stores as
    training data for next-page prediction, newest last.
    """

    sessions: list[Pattern]


class KnownModel(TypedDict):
    """A GPT-2 model for next-page prediction that was fine-tuned and is stored in the cluster, with
    its test results.
    """

    model: Annotated[str, "Model ID: a prefix of its hash"]
    active: Annotated[bool, "Whether all nodes use the model"]
    created_s: Annotated[int, "Unix time at which it was trained"]
    size_bytes: int
    recall: Annotated[
        dict[str, float],
        "Share of held-out clicks on a page that this `model`, the `previous` one and the hand "
        "`rule` would have sent to the browser",
    ]


class ModelList(TypedDict):
    """The cluster's fine-tuned GPT-2 models for next-page prediction, newest first."""

    error: Annotated[str, "Why this node is not using the active model"]
    models: list[KnownModel]


class ActiveModel(TypedDict):
    """The GPT-2 model that all nodes use for next-page prediction from now on."""

    active: Annotated[str, "Model ID; empty for the pretrained model"]


class PatternSampling(TypedDict):
    """How many anonymized browsing sessions this node has recorded as training data since it
    started, and what it has left out. Only a sample of the clients may be recorded.
    """

    sampled: Annotated[
        float,
        "Share of clients whose sessions are recorded, 0 to 1",
        Gauge("patterns_sampled_ratio", "Share of clients sampled for access patterns, 0 to 1"),
    ]
    clients: int
    published: Annotated[
        int, Counter("patterns_published", "Sessions published to the other nodes")
    ]
    excluded: Annotated[
        dict[str, int],
        "Page views and sessions that were left out, by reason",
        Counter(
            "patterns_excluded",
            "Page views and sessions excluded from the published access patterns, by reason",
            by="reason",
        ),
    ]


class PatternStats(TypedDict):
    """The size of the anonymized browsing sessions (access patterns) that the cluster stores as
    training data for next-page prediction, and this node's contribution to them.
    """

    batches: int
    bytes: Annotated[
        int, Gauge("patterns_bytes", "Size of all nodes' access patterns in the KV store")
    ]
    lost: Annotated[
        int,
        "Sessions that could not be published",
        Counter(
            "patterns_lost",
            "Sessions that could not be published because there was no quorum or too many were "
            "pending",
        ),
    ]
    sampling: Annotated[
        PatternSampling | None, "Null if this node records no patterns", Nested(PatternSampling)
    ]

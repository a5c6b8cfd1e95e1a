"""Type stubs for the sessions, counts and candidates of prediction. Not thread-safe.

Times are Unix times in seconds, without the time scale. A key hash is any 64-bit hash of a cache
key; a node uses that of the slab.
"""

from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Any, Final, final

INPUT_VERSION: Final[int]
"""Changes with the meaning of GPT-2's inputs, which makes earlier weights unusable."""
CANDIDATES_MAX: Final[int]
HISTORY_MAX: Final[int]
FEATURE_COUNT: Final[int]
TOKEN_SIZE: Final[int]
SESSION_GAP_S: Final[float]
SENT_PAGES_MAX: Final[int]
"""The predicted pages that a node sends to a browser after one view."""
SENT_PROBABILITY_MIN: Final[float]
"""The probability from which a page is sent. It is also the price of a sent page in a predictor's
reward, in which an opened page earns 1.
"""

@final
class Site:
    """The totals of one configured site."""

    level_max: int
    """The highest `Level` of load that applies to it, by its own use of the CPU budget."""
    offered_work: int
    done_work: int
    """The work that its requests needed and received, in units of one request for a subresource."""

@final
class Url:
    """What is known about one URL. It stays readable after the table has evicted it."""

    size_bytes: int
    ttl_s: float
    born_s: float
    """When the newest of its cached objects was generated."""
    is_document: bool
    """Whether a response was HTML. It may be set only if `is_page`."""
    needs_parsing: bool
    has_successor: bool
    """Whether a manifest or `rel=next` may name the URL that follows."""
    is_numbered: bool
    tags: Collection[int] | None
    @property
    def key(self) -> bytes:
        """The primary cache key, or nothing if the URL is private."""
    @property
    def key_hash(self) -> int: ...
    @property
    def site(self) -> Site: ...
    @property
    def is_page(self) -> bool:
        """Whether it is a document, or does not have the file extension of a subresource."""
    @property
    def is_shared(self) -> bool:
        """Whether several clients have requested it."""
    @property
    def link_count(self) -> int: ...
    @property
    def visits(self) -> int: ...
    @property
    def views(self) -> float:
        """The counted page views. They are halved whenever they reach 512."""
    @property
    def variant(self) -> int:
        """The number of the variant that was served last, or 0."""
    @property
    def daily_clients(self) -> int:
        """Distinct clients on the day of the last request, up to 3."""
    def add_object(self, handle: int, variant: int, expires_s: float) -> None:
        """Remember a cached object of this URL, so that its access records need no lookup."""

@final
class UrlTable:
    """The URLs and their counts. Beyond its size limit, it evicts the least visited ones."""

    def __len__(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    @property
    def bytes_max(self) -> int: ...
    def find(self, key_hash: int) -> Url | None: ...
    def add(
        self,
        key_hash: int,
        key: bytes,
        site_name: Hashable,
        *,
        is_document: bool = False,
        is_page: bool = False,
    ) -> Url:
        """Return the URL with this hash, which is created if necessary."""
    def remove(self, url: Url) -> None: ...
    def list_urls(self) -> list[Url]: ...
    def list_shared(self, *, only_pages: bool = False) -> list[Url]:
        """Return the URLs that several clients have requested, in alphabetical order."""
    def open_site(self, name: str) -> Site:
        """Return the site with a name, which is added if it is new."""
    def get_sites(self) -> dict[str, Site]:
        """Return a copy of the sites by name."""
    def set_links(self, url: Url, key_hashes: list[int]) -> None:
        """Set the distinct links of a page, in document order. The first 128 are used."""
    def list_links(self, url: Url) -> list[Url | None]:
        """Return the targets of a page's links; None stands for an unknown URL."""
    def list_next_pages(self, url: Url) -> list[tuple[Url, int, float]]:
        """Return the pages that were viewed directly after a page, with their clicks and shares."""
    def export_url(self, url: Url) -> tuple[int, tuple[float, ...], list[Any]]:
        """Return a URL's ID, its own numbers and its counts, without anything about clients."""
    def restore_url(self, url: Url, numbers: Sequence[float]) -> None:
        """Restore the numbers from `export_url`, and mark the URL as shared."""
    def restore_counts(self, url: Url, relations: list[Any], by_saved_id: dict[int, Url]) -> None:
        """Restore the counts from `export_url`, once all URLs are restored."""

@final
class Session:
    """A client's recent requests. It is never saved."""

    published_count: int
    @property
    def client(self) -> int: ...
    @property
    def is_bot(self) -> bool:
        """Whether it has exceeded 600 requests per minute."""
    @property
    def is_human(self) -> bool:
        """Whether it is no bot, and has not requested robots.txt."""
    @property
    def is_remote(self) -> bool: ...
    @property
    def view_count(self) -> int: ...
    @property
    def first_s(self) -> float: ...
    @property
    def last_s(self) -> float:
        """The time of the last request. This and `first_s` include the time scale."""

@final
class NextPages:
    """The candidates for the page after one view, and their probabilities."""

    @property
    def urls(self) -> list[Url]:
        """At most `CANDIDATES_MAX` pages, best first under the hand rule."""
    @property
    def has_inputs(self) -> bool:
        """Whether there are candidates, and the inputs of GPT-2 were computed."""
    @property
    def is_from_model(self) -> bool:
        """Whether `rank` returns the probabilities of GPT-2."""
    def rank(self, probability_min: float = 0, *, by_rule: bool = False) -> list[tuple[Url, float]]:
        """Return each page with the probability that it is the next view, likeliest first.

        The probabilities are those of GPT-2 after `set_probabilities`, if
        `Navigation.may_model_decide` was true at the prediction. Otherwise, they are those of the
        hand rule.
        """

def pack_inputs(predictions: list[NextPages]) -> tuple[bytes, bytes]:
    """Return the inputs of GPT-2. Padding is all zeros.

    Returns:
        The tokens, float32 [batch, HISTORY_MAX, TOKEN_SIZE] with the newest view last, and the
        candidates' features, float32 [batch, CANDIDATES_MAX, FEATURE_COUNT].
    """

def set_probabilities(predictions: list[NextPages], output: bytes) -> None:
    """Store the output of GPT-2, float32 [batch, CANDIDATES_MAX].

    Raises:
        ValueError: It has another size, or a value is not a probability. Nothing was changed.
    """

@final
class Candidate:
    """A URL that could be prefetched from the origin."""

    @property
    def url(self) -> Url: ...
    @property
    def p(self) -> float:
        """Estimated probability that any client requests it within the horizon."""
    @property
    def client(self) -> int: ...
    @property
    def variant(self) -> int: ...
    @property
    def is_from_model(self) -> bool:
        """Whether GPT-2 gave it the highest probability."""

@final
class PrefetchCandidates:
    """The candidates that the requests since the last `pop_all` have produced."""

    probability_min: float
    def pop_all(self) -> list[Candidate]: ...
    def is_postponed(self, url: Url) -> bool:
        """Whether a variant of the URL was recently served or found to need no prefetch."""
    def reconsider_all(self) -> None:
        """Cancel the effect of all earlier calls of `Navigation.postpone`."""

@final
class Scores:
    """The pages that were sent after the views, and how many of them were opened next.

    `chosen` is the predictor that decided at each view. All pages count as cached and linked.
    """

    @property
    def views(self) -> int:
        """Page views that had a prediction, even one without a page to send."""
    @property
    def chosen_sent(self) -> int: ...
    @property
    def chosen_used(self) -> int: ...
    @property
    def rule_sent(self) -> int: ...
    @property
    def rule_used(self) -> int: ...
    @property
    def model_clicks(self) -> int:
        """Clicks that followed a view at which GPT-2 decided."""
    def pop_gain(self) -> tuple[float, int]:
        """Return GPT-2's reward minus the hand rule's since the last call, and the number of views.

        It covers the views at which GPT-2 ran, whichever predictor decided. Crawlers, and views
        after the first 128 of a session, are excluded.
        """

@final
class Navigation:
    """The sessions and counts of a node."""

    with_cookies: bool
    """Whether to learn from requests with a session cookie."""
    may_model_decide: bool
    """If false, new predictions use the hand rule, and the output of GPT-2 is only scored."""
    predicts_requests: bool
    """If false, only next pages are predicted."""
    keeps_requests: bool
    keeps_ended: bool
    """Whether `pop_requests` and `pop_ended_sessions` are used."""
    is_image: Callable[[int], bool] | None
    """Whether a stored object is an image. Under load, the first request for one is skipped."""
    seed: int
    """Selects the clients that are sampled under overload."""
    def __init__(self, bytes_max: int, horizon_s: float = 300, time_scale: float = 1) -> None:
        """Create empty tables.

        Args:
            bytes_max: Limit on their memory, of which sessions get 1/3.
            horizon_s: Longest time within which a candidate must be requested. The horizon follows
                the TTLs below that.
            time_scale: Speedup factor when a log is replayed.
        """
    @property
    def urls(self) -> UrlTable: ...
    @property
    def prefetch(self) -> PrefetchCandidates: ...
    @property
    def horizon_s(self) -> float: ...
    @property
    def session_count(self) -> int: ...
    @property
    def clicks(self) -> float:
        """Page views that followed another one, scaled up if only some clients are sampled."""
    @property
    def scores(self) -> Scores: ...
    def limit_growth(self, bytes_max: int) -> None:
        """Change the limit on memory. Counts that exceed it shrink by up to 64 KiB per call."""
    def set_load(self, level: int, share: float, view_share: float) -> None:
        """Set the node's `Load`, which each site's `level_max` limits."""
    def read_records(
        self,
        records: bytes,
        read_object: Callable[[int], Url | None],
        parse_object: Callable[[Url, int, int], None],
    ) -> None:
        """Learn from the nc_access records of anonymous requests that the cache has served.

        Args:
            read_object: Called with the handle of an unknown object. It must call
                `Url.add_object`, or return None if the object is gone.
            parse_object: Called with a URL that `needs_parsing`, a handle and the client.
        """
    def use_references(self, client: int, url: Url, had_links: bool) -> None:
        """Predict again for a client, after the document that it has requested was parsed.

        Args:
            had_links: Whether the prediction at the time of the request knew links of the page.
        """
    def record_query(self, client: int, site: Site, now_s: float) -> bool:
        """Charge the work for a page's speculation rules, and return whether it is allowed."""
    def count_records(self) -> dict[str, int]:
        """Return the number of records that were `learned`, and of the others by reason."""
    def record(
        self,
        client: int,
        url: Url,
        at_s: float,
        *,
        is_remote: bool = False,
        is_shared: bool = False,
    ) -> None:
        """Learn from a request in a log, or from one that a peer has served. `client` is not 0.

        Args:
            is_shared: Whether that peer has seen several clients request the URL.
        """
    def is_viewing(self, client: int, page: Url) -> bool:
        """Whether this is a visitor's latest page. In overload, only a sample of views is known."""
    def estimate_links(self, client: int, page: Url, pages: NextPages) -> list[Candidate]:
        """Return the next pages that `page` links to and that may be uncached.

        Each has the probability that any client requests it soon, which the outcomes of earlier
        calls correct. The list is empty if the client has already left the page.
        """
    def pop_page_views(self) -> list[NextPages]:
        """Return a prediction for each page view since the last call."""
    def use_predictions(self, page_views: list[NextPages]) -> None:
        """Add the results of `pop_page_views` to `prefetch`, and score them at the next click."""
    def list_recent_clicks(
        self,
    ) -> list[tuple[float, Url | None, Url | None, float, Url | None, int]]:
        """Return the last 32 clicks before which GPT-2 had a page to send, oldest first.

        Each has its time, the page before it, the likeliest next page and its probability, the
        actual next page, and its rank among GPT-2's pages or else 0. None is a removed URL.
        """
    def predict_pages(self, history: list[int], with_inputs: bool) -> NextPages | None:
        """Predict from the key hashes of some views, oldest first, without using any session.

        Returns None if the table no longer has the last of them.
        """
    def pop_sequence_steps(self) -> list[tuple[Url, Url | None, int]]:
        """Return the requests that may continue a sequence.

        Each has its URL, the session's last URL that differs only in numbers, and the client.
        """
    def pop_requests(self) -> list[tuple[Url, int]]:
        """Return the URL and the client of each record that was learned since the last call."""
    def postpone(self, url: Url, variant: int, now_s: float, until_s: float) -> None:
        """Omit a variant from the prefetch candidates until a time, for at most 2 minutes."""
    def estimate_client_rate(self, url: Url, now_s: float) -> tuple[int, float]:
        """Return the number of a URL's recent clients, up to 8, and their rate per second."""
    def list_sessions(self) -> list[Session]: ...
    def end_sessions(self, now_s: float) -> bool:
        """End up to 1,024 sessions that were idle for `SESSION_GAP_S`. True if more may be due."""
    def pop_ended_sessions(self) -> list[Session]: ...
    def list_views(self, session: Session, first: int) -> list[tuple[Url | None, float]]:
        """Return a session's page views from number `first` on, at most the last 64, with times."""
    def forget_client(self, client: int) -> bool:
        """Erase a client's session, its tags and its own URLs; return whether it had a session."""

"""The evidence for the caching advice, which nodes exchange.

Give a new field a default, so that nodes of two versions can read each other's evidence.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

Kind = Literal["pages", "assets", ""]
KINDS: Final[tuple[Literal["pages", "assets"], ...]] = ("pages", "assets")
Cause = Literal["private", "set-cookie", "cookie", "no-ttl", "vary", "other", "denied", "missing"]
Comparison = Literal[
    "anonymous",  # Equals the response for a client without session cookies.
    "same",  # Equals the response for other cookie values.
    "repeated",  # Equals another response for the same cookie values.
    "differs",  # Depends on the cookies.
    "unstable",  # Changes regardless of the cookies.
    "inconclusive",  # Differs from the cached response, which may be outdated.
    "",  # Has no counterpart.
]
EQUAL: Final = ("anonymous", "same", "repeated")
UNEQUAL: Final = ("differs", "unstable", "inconclusive")


@dataclass(frozen=True, slots=True, kw_only=True)
class Observation:
    """One sampled response, without its hashes."""

    kind: Kind
    """Empty for a response that only serves as evidence, such as a redirect to a login page."""
    cause: Cause
    details: tuple[str, ...]
    """The cookies that the response sets, the names in its `Vary`, or a reason code."""
    path: str
    """Empty if it may contain a secret, or is not safe to use as a pattern."""
    directory: str
    """The innermost directory of the path that is safe to show, with a final slash."""
    cookies: tuple[str, ...]
    """Sorted names of the request's session cookies. `?` stands for unusual characters."""
    long_cookies: tuple[str, ...]
    client: int
    """One of 256 groups of addresses."""
    weight: int
    """The number of responses that this one represents."""
    origin_us: int
    has_ttl: bool
    """Whether the origin or a rule for its path appears to set a TTL."""
    has_file_etag: bool
    is_public: bool
    is_code: bool
    """Whether the response is a stylesheet or a script."""
    comparison: Comparison = ""
    recipe: str = ""
    """A recipe with which a dry run has cached the response."""
    is_resolved: bool = False
    """Whether the origin's headers were the cause, and the URL is cached now."""


@dataclass(slots=True, kw_only=True)
class Evidence:
    """The observations of one node, or of all nodes, about a site."""

    observations: list[Observation] = field(default_factory=list)
    hits: dict[str, int] = field(default_factory=dict)
    """The engine's counts by kind, since the oldest observation."""
    period_s: int = 0
    origin_cookies: list[str] = field(default_factory=list)
    has_more_cookies: bool = False
    """Whether `origin_cookies` is incomplete."""
    configured_cookies: list[str] = field(default_factory=list)
    """Observed cookies that the site tests or ignores."""
    removed_cookies: list[str] = field(default_factory=list)
    """HttpOnly cookies that the origin sets, but never receives."""
    veto: str = ""
    """The reason why the site gets no rule at all, or empty."""


def merge_evidence(parts: Sequence[Evidence]) -> Evidence:
    """Combine the evidence of one or more nodes. A veto of one node counts for all."""
    return Evidence(
        observations=[observation for part in parts for observation in part.observations],
        hits=sum((Counter(part.hits) for part in parts), Counter[str]()),
        period_s=max(part.period_s for part in parts),
        origin_cookies=[name for part in parts for name in part.origin_cookies],
        has_more_cookies=any(part.has_more_cookies for part in parts),
        configured_cookies=[name for part in parts for name in part.configured_cookies],
        removed_cookies=sorted({name for part in parts for name in part.removed_cookies}),
        veto=next((part.veto for part in parts if part.veto), ""),
    )


def count_requests(observations: Iterable[Observation]) -> int:
    """Estimate the number of responses that a sample represents."""
    return sum(observation.weight for observation in observations)


def sum_origin_s(observations: Iterable[Observation]) -> float:
    """Estimate the total time to first byte of the responses that a sample represents."""
    return sum(observation.weight * observation.origin_us for observation in observations) / 1e6


def select_compared(observations: Iterable[Observation], *results: Comparison) -> list[Observation]:
    """Return the observations whose comparison had one of these results."""
    return [observation for observation in observations if observation.comparison in results]

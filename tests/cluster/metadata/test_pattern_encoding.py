"""Encoding of batches of access patterns."""

from __future__ import annotations

import msgpack
import pytest

from neuro.cluster.metadata.access_patterns import (
    FORMAT_VERSION,
    STEPS_MAX,
    AccessPattern,
    PatternsInvalid,
    pack_patterns,
    read_patterns,
)


def make_pattern(*urls: bytes) -> AccessPattern:
    return AccessPattern(bytes(8), 1_900_000_000, urls, tuple(range(len(urls))))


def test_patterns_survive_their_encoding_and_share_their_urls() -> None:
    patterns = make_pattern(b"/b"), make_pattern(*[b"/a", b"/b"] * (STEPS_MAX // 2))
    data, count = pack_patterns(patterns)
    assert (read_patterns(data), count, data.count(b"/b")) == (patterns, 2, 1)


def test_batch_has_the_leading_patterns_that_fit() -> None:
    patterns = make_pattern(b"a" * 400), make_pattern(b"b" * 800), make_pattern(b"c")
    data, count = pack_patterns(patterns, bytes_max=1_000)
    assert (read_patterns(data), count) == (patterns[:1], 1)


@pytest.mark.parametrize(
    ("url", "steps", "times"),
    [
        ("text", [0], [0]),
        (b"/", [], []),
        (b"/", [1], [0]),
        (b"/", [0], [0, 1]),
        (b"/", [0] * (STEPS_MAX + 1), [0] * (STEPS_MAX + 1)),
    ],
)
def test_malformed_pattern_is_rejected(url: object, steps: list[int], times: list[int]) -> None:
    with pytest.raises(PatternsInvalid, match="corrupt"):
        read_patterns(msgpack.packb([FORMAT_VERSION, [url], [[bytes(8), 0, steps, times]]]))


def test_other_format_version_is_rejected_by_name() -> None:
    with pytest.raises(PatternsInvalid, match="unsupported access pattern format"):
        read_patterns(msgpack.packb([FORMAT_VERSION + 1, [], []]))

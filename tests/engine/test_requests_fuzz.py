"""Differential fuzz test: h11 and nginx parse every request that the node accepts the same way.

Rejecting what others accept is safe. Parsing it differently enables request smuggling. The suite
runs 1,000 cases with a new seed each time. For more, run:

    NEUROCACHE_FUZZ_CASES=20000 python -m pytest tests/engine/test_requests_fuzz.py

A failure prints the command that reproduces it.
"""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.abi import calls
from tests.engine.reference_parsers import (
    END,
    ParsedRequest,
    Sender,
    read_with_h11,
    running_nginx,
    without_port,
)
from tests.engine.request_grammar import Grammar
from tests.support.node_process import served
from tests.support.recording_origin import RecordingOrigin
from tests.support.seeds import choose_seed

CASE_COUNT = 1000


def find_difference(
    ours: list[ParsedRequest], h11s: list[ParsedRequest], nginxs: list[ParsedRequest]
) -> str | None:
    """Describe how the node's parse differs from the others, or return None.

    Each list holds the requests that one parser accepted.
    """
    for index, mine in enumerate(ours):
        if index >= len(h11s):
            return f"request {index} exists for the node only: {mine}; h11 ended before"
        if mine != _as_forwarded(h11s[index], mine):
            return f"request {index}: {mine}, but h11: {h11s[index]}"
    is_whole = bool(ours) and ours[-1].target == b"/end"
    for index, theirs in enumerate(nginxs):
        if index >= len(ours):
            if is_whole:
                return f"request {index} exists for nginx only: {theirs}"
            break  # The node rejected it, which is stricter.
        mine = replace(ours[index], authority=without_port(ours[index].authority))
        if mine.target == b"*" and theirs.target == b"/":
            # nginx does not implement RFC 9112 section 3.2.4.
            theirs = replace(theirs, target=b"*")
        if mine != _as_forwarded(theirs, mine):
            return f"request {index}: {mine}, but nginx: {theirs}"
    return None


def _as_forwarded(theirs: ParsedRequest, mine: ParsedRequest) -> ParsedRequest:
    """Apply the node's rewrites: a cacheable HEAD becomes a GET, and dot segments are removed."""
    theirs = replace(theirs, target=calls.remove_dot_segments(theirs.target))
    is_widened = (theirs.method, mine.method) == (b"HEAD", b"GET")
    return replace(theirs, method=b"GET") if is_widened else theirs


@pytest.mark.slow
@pytest.mark.needs("nginx")
def test_accepted_requests_mean_the_same_to_h11_and_nginx(tmp_path: Path) -> None:
    """Attack 12."""
    seed = int(os.environ.get("NEUROCACHE_TEST_SEED", choose_seed(1)))
    case_count = int(os.environ.get("NEUROCACHE_FUZZ_CASES", CASE_COUNT))
    counts: Counter[str] = Counter()
    grammar = Grammar(seed)
    with (
        RecordingOrigin() as origin,
        RecordingOrigin() as nginx_origin,
        served(tmp_path, "--origin", origin.url) as node,
        running_nginx(tmp_path, nginx_origin) as nginx_port,
    ):
        node_sender = Sender(node.edge.port, origin)
        nginx_sender = Sender(nginx_port, nginx_origin)
        for tag in range(case_count):
            data = grammar.case(tag) + END
            h11s, ending = read_with_h11(data)
            ours, received = node_sender.read(data)
            nginxs, _ = nginx_sender.read(data) if ours else ([], b"")
            difference = find_difference(ours, h11s, nginxs)
            assert difference is None, (
                f"{difference}\ncase {tag}: {data!r}\nh11: {h11s} {ending}\nnginx: {nginxs}\n"
                f"responses: {received!r}\n"
                f"repeat: NEUROCACHE_TEST_SEED={seed} NEUROCACHE_FUZZ_CASES={tag + 1} "
                f"python -m pytest {Path(__file__).name}"
            )
            counts["accepted"] += len(ours)
            counts["compared with nginx"] += min(len(ours), len(nginxs))
            counts["refused"] += len(ours) < len(h11s)
            counts["bodies"] += sum(bool(request.body) for request in ours)
    # The test is only meaningful if many cases are accepted and many are rejected.
    assert counts["accepted"] > case_count / 2, counts
    assert counts["compared with nginx"] > case_count / 3, counts
    assert counts["bodies"] > case_count / 20, counts
    assert counts["refused"] > case_count / 50, counts
    print(f"seed {seed}, {case_count} cases: {dict(counts)}")

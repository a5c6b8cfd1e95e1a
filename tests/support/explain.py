"""Runs `explain` on an in-process edge."""

from __future__ import annotations

from typing import Any

from neuro.engine.explain_query import parse_explain_query
from tests.support.edge import Edge

URL = "http://site.test"


def explain(edge: Edge, target: bytes, *lines: bytes, method: bytes = b"GET") -> Any:
    pairs = [line.split(b": ", 1) for line in lines]
    document: dict[str, Any] = {
        "url": ("http://localhost" if target.startswith(b"/cache/") else URL) + target.decode(),
        "method": method.decode(),
        "headers": [[name.decode(), value.decode()] for name, value in pairs],
    }
    return edge.service.explainer.explain(parse_explain_query(**document))

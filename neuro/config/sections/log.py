"""The options of logs and traces: what the node writes about itself, and about requests.

Owns that part of the schema; `schema` puts it beside the others. Never reads anything.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from neuro.config.kinds import BOOLEAN, INTEGER, ORIGIN_URL, PATH, choice
from neuro.config.option import option


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """What the node writes to stderr."""

    level: str = option(
        choice("trace", "debug", "info", "warning", "error"),
        "Least severe messages that are written",
        reason="one line for each change of state, none for a request",
        default="info",
        flag="--log-level",
    )
    format: str = option(
        choice("auto", "console", "json"),
        "Lines for people or for machines; `auto`: `console` on a terminal, else `json`",
        reason="does the right thing under a supervisor",
        default="auto",
        flag="--log-format",
    )
    access: bool = option(
        BOOLEAN,
        "Write a line for each finished request",
        reason="costs more than the hit itself; `/metrics` counts them for free",
        default=False,
        flag="--access-log",
    )
    access_file: Path | None = option(
        PATH,
        "File of the access log, opened anew at `SIGUSR1`; none: standard output",
        flag="--access-log-file",
    )
    access_format: str = option(
        choice("combined", "json"),
        "Lines in Combined Log Format, with word, reason, seconds and host behind it, or in JSON",
        reason="what every tool for logs reads",
        default="combined",
        flag="--access-log-format",
    )
    access_sample: int = option(
        INTEGER,
        "One request of so many has a line; those that could not be read always have one",
        reason="all of them",
        default=1,
        flag="--access-log-sample",
        minimum=1,
        maximum=1_000_000,
    )
    access_clients: str = option(
        choice("full", "network", "none"),
        "Addresses of clients in full, without their last bits (/24, /48), or not at all",
        reason="what abuse is traced with; shorten it where the law or good manners ask for it",
        default="full",
        flag="--access-log-clients",
    )


# -- The options of traces: where they go, and which requests have one.


@dataclass(frozen=True, slots=True, kw_only=True)
class TracesConfig:
    """Where the time of a request went, for a collector of OpenTelemetry."""

    endpoint: str | None = option(
        ORIGIN_URL,
        "A collector that takes OTLP over HTTP, such as `http://127.0.0.1:4318`; none: no request "
        "is traced",
    )
    sample: int = option(
        INTEGER,
        "One request of so many is traced, of those that no `traceparent` decides for; 0: none of "
        "them. What is answered from the cache has no trace",
        reason="enough to see where time goes; whoever calls can ask for more",
        default=100,
        minimum=0,
        maximum=1_000_000,
    )

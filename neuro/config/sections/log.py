"""Schemas of the `[log]` and `[traces]` sections."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from neuro.config.option_declaration import option
from neuro.config.value_types import BOOLEAN, DURATION, INTEGER, ORIGIN_URL, PATH, choice


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """Node log (written to standard error), access log and request history."""

    level: str = option(
        choice("trace", "debug", "info", "warning", "error"),
        "Minimum severity of the messages that are logged",
        reason="logs each state change, but no individual requests",
        default="info",
        flag="--log-level",
        is_public=True,
    )
    format: str = option(
        choice("auto", "console", "json"),
        "Log format. `auto` selects `console` on a terminal and `json` otherwise",
        reason="suits both interactive use and a service manager",
        default="auto",
        is_public=True,
    )
    access: bool = option(
        BOOLEAN,
        "Enable the access log, with one line per completed request",
        reason="it needs disk space and rotation; `/metrics` counts requests without it",
        default=False,
        flag="--access-log",
        is_public=True,
    )
    access_file: Path | None = option(
        PATH,
        "Access log file. `SIGUSR1` reopens it for log rotation. If unset, the log goes to "
        "standard output",
        flag="--access-log-file",
        is_public=True,
    )
    access_format: str = option(
        choice("combined", "json"),
        "Access log format. `combined` is the Combined Log Format followed by cache status, "
        "reason, duration in seconds and host",
        reason="common log tools can read it",
        default="combined",
        is_public=True,
    )
    access_sample: int = option(
        INTEGER,
        "Log 1 in N requests. Malformed requests are always logged",
        reason="every request is logged",
        default=1,
        minimum=1,
        maximum=1_000_000,
        is_public=True,
    )
    access_clients: str = option(
        choice("full", "network", "none"),
        "Client IP anonymization in the access log and the request history. `full` keeps the "
        "address, `network` truncates it to /24 (IPv4) or /48 (IPv6), and `none` omits it",
        reason="needed to investigate abuse; truncate it if your privacy rules require that",
        default="full",
        is_public=True,
    )
    history: bool = option(
        BOOLEAN,
        "Keep a sample of requests for the dashboard's top lists. Turning it off deletes them",
        reason="it cannot be turned on after an incident",
        default=True,
        is_public=True,
    )
    history_age_ms: int = option(
        DURATION,
        "How long the request history keeps a request",
        reason="covers a week's incidents without keeping client addresses for long",
        default=7 * 86_400_000,
        minimum=3_600_000,
        maximum=366 * 86_400_000,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class TracesConfig:
    """Distributed tracing with OpenTelemetry."""

    endpoint: str | None = option(
        ORIGIN_URL,
        "URL of a collector that accepts OTLP over HTTP, such as `http://127.0.0.1:4318`. If "
        "unset, tracing is disabled",
        is_public=True,
    )
    sample: int = option(
        INTEGER,
        "Trace 1 in N of the requests that have no sampling decision in a `traceparent` header; 0 "
        "traces none of them. Cache hits are never traced",
        reason="enough to find slow steps; callers can request more with `traceparent`",
        default=100,
        minimum=0,
        maximum=1_000_000,
        is_public=True,
    )

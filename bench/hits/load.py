"""HTTP load for the benchmarks: wrk at full speed on one core, and a steady rate of misses."""

from __future__ import annotations

import http.client
import json
import re
import subprocess
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Self

LUA = Path(__file__).resolve().parent / "load.lua"
HEAD_BYTES_MAX = 1024
"""Upper bound on header size for all servers here. It limits the undetectable body size error."""


@dataclass(frozen=True)
class Load:
    """The results that wrk reported for one run."""

    requests: int
    duration_us: int
    bytes: int
    errors: int
    p50_us: int
    p99_us: int

    @property
    def requests_per_s(self) -> float:
        """Completed requests per second of wall-clock time."""
        return self.requests * 1e6 / self.duration_us


def run_wrk(
    port: int,
    path: str,
    connections: int,
    seconds: float,
    core: int | None,
    *,
    has_new_urls: bool = False,
    among: int = 0,
    count_max: int = 0,
    post_bytes: int = 0,
    replay: Path | None = None,
    fields: dict[str, str] | None = None,
) -> Load:
    """Run single-threaded wrk at maximum rate, pinned to `core` if one is given.

    Args:
        path: Request path. With `has_new_urls`, a unique number is appended to each request.
        among: Append a random number out of this many to each request.
        count_max: With `has_new_urls`, stop early after this many requests.
        post_bytes: With `has_new_urls`, send POST requests with a body of this size.
        replay: File of raw requests without bodies, to send in a loop instead of `path`.

    Raises:
        RuntimeError: wrk failed.
    """
    command = [
        *([] if core is None else ["taskset", "-c", str(core)]), "wrk", "-t1", f"-c{connections}",
        f"-d{max(1, round(seconds))}s", "--timeout", "10s", "-s", str(LUA),
        *(f"-H{name}: {value}" for name, value in (fields or {}).items()),
        f"http://127.0.0.1:{port}{path}",
        *(["--", "new", str(count_max), str(post_bytes)] if has_new_urls else []),
        *(["--", "among", str(among)] if among else []),
        *(["--", "replay", str(replay)] if replay else []),
    ]  # fmt: skip
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=seconds + 60, check=False
    )
    for line in done.stdout.splitlines():
        if line.startswith("JSON "):
            return Load(**json.loads(line[5:]))
    raise RuntimeError(f"wrk gave no result: {done.stdout[-500:]} {done.stderr[-500:]}")


def count_errors(load: Load, body_bytes: int, connections: int) -> int:
    """Return the run's error count, or 1 if the bytes received do not match the expected bodies."""
    least = load.requests * body_bytes
    most = (load.requests + connections) * (body_bytes + HEAD_BYTES_MAX)
    return load.errors + int(not least <= load.bytes <= most)


@dataclass(frozen=True)
class Response:
    """The sizes of one response's parts on the wire."""

    status: int
    head_bytes: int
    body_bytes: int


def fetch(
    port: int, path: str, timeout_s: float = 10, fields: dict[str, str] | None = None
) -> Response:
    """Send one GET request on a new connection.

    Raises:
        OSError: The connection failed.
        http.client.HTTPException: The response was incomplete.
    """
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s)
    try:
        connection.request("GET", path, headers={"Host": f"127.0.0.1:{port}", **(fields or {})})
        response = connection.getresponse()
        head = f"HTTP/1.1 {response.status} {response.reason}\r\n{response.headers}".encode()
        lines = len(response.headers)
        # `str(headers)` uses bare newlines, so add one byte per line, including the final empty
        # one.
        return Response(response.status, len(head) + lines + 1, len(response.read()))
    finally:
        connection.close()


def read_text(port: int, path: str) -> str:
    """Send a GET request and return the body as text."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def count_origin(port: int) -> int:
    """Return the number of body requests that the origin has received since it started."""
    return int(read_text(port, "/count"))


def count_nginx(port: int) -> tuple[int, int]:
    """Return nginx's connection and request counts from `/count`, including this request."""
    found = re.search(r"\n\s*(\d+) \d+ (\d+)", read_text(port, "/count"))
    assert found is not None, "cannot parse the nginx status page"
    return int(found[1]), int(found[2])


class Misses:
    """A steady stream of requests for new URLs, which the origin delays by `delay_ms`.

    Each in-flight request uses one thread, so rate times delay bounds the thread count.
    """

    def __init__(self, port: int, rate_per_s: int, delay_ms: int) -> None:
        self._port = port
        self._rate_per_s = rate_per_s
        self._delay_ms = delay_ms
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._workers: list[threading.Thread] = []
        self.sent = 0
        self.failed = 0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        for worker in self._workers:
            worker.join()

    def _run(self) -> None:
        started = time.monotonic()
        while not self._stop.is_set():
            worker = threading.Thread(target=self._one, args=(self.sent,), daemon=True)
            worker.start()
            self._workers = [*(w for w in self._workers if w.is_alive()), worker]
            self.sent += 1
            self._stop.wait(max(0.0, started + self.sent / self._rate_per_s - time.monotonic()))

    def _one(self, number: int) -> None:
        path = f"/1024?delay={self._delay_ms}&miss={time.monotonic_ns()}-{number}"
        try:
            response = fetch(self._port, path)
        except (OSError, http.client.HTTPException):
            self.failed += 1
            return
        self.failed += (response.status, response.body_bytes) != (200, 1024)

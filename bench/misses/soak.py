"""Soak test of a node in front of the faulty origin, with HTTP/1.1, HTTP/2 and purges.

Every byte is verified. With such an origin, a node may return errors and truncated responses. It
must never serve a wrong byte, another client's response, the wrong variant or purged content.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
import time
from collections import Counter
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, TypeVar

from bench.hits.run import print_progress
from bench.misses.faulty_origin import FaultyOrigin, Label
from bench.misses.servers import Node, start
from tests.engine.engine_driver import Client
from tests.engine.protocols.http2_client import Http2Client

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable

    from bench.hits.servers import Server

C = TypeVar("C", bound=Client)
CLIENTS: Final = 8
"""Number of clients per protocol."""
STREAMS: Final = 4
PAGES: Final = 60
"""Few enough URLs that requests and purges collide. 20% of the requests are for new URLs."""
PURGE_PAUSE_S: Final = 0.02
REQUESTS_MIN: Final = 400
"""Minimum number of requests in a run, however slow the host is."""
ERROR_STATUSES: Final = (502, 503, 504, -1)
"""The HTTP/2 client reports each of these as -1."""
BUGS: Final = ("unhandled_exceptions_total", "handler_failures_total")


class WrongResponseError(Exception):
    """The node served a response that no origin fault can justify."""


@dataclass(frozen=True)
class SentRequest:
    """A request that was sent. `purges` counts the completed purges of its URL at that time."""

    name: str
    page: int
    language: str
    purges: int

    def verify(self, status: int, body: bytes, *, is_complete: bool = True) -> str:
        """Verify the response to this request, and return a label for its outcome.

        Raises:
            WrongResponseError: The response is incorrect.
        """
        label = Label.from_body(body)
        if label is None:
            if status in ERROR_STATUSES or (not is_complete and b"\n" not in body):
                return "refused" if is_complete else "cut"
            raise WrongResponseError(f"no body of the origin: {self} got {status}, {body[:80]!r}")
        right = label.to_body()
        for text, is_so in {
            "wrong bytes": body != (right if is_complete else right[: len(body)]),
            "another page or status": (label.page, label.status) != (self.page, status),
            "another client's response": label.only_for not in ("-", self.name),
            "another variant": label.language not in ("-", self.language),
            "served after its purge": label.purges < self.purges,
        }.items():
            if is_so:
                raise WrongResponseError(f"{text}: {self} got {status}, {len(body)} bytes, {label}")
        return "whole" if is_complete else "cut"


class Soak:
    """State shared by the client threads of one soak run."""

    def __init__(self, port: int, origin: FaultyOrigin) -> None:
        self._port, self._origin, self._rng = port, origin, origin.rng
        self._numbers = itertools.count(PAGES)
        self._purged: Counter[int] = Counter()
        self.outcomes: Counter[str] = Counter()
        self.is_over = threading.Event()

    def _make_request(self) -> tuple[SentRequest, dict[str, str]]:
        rng, number = self._rng, next(self._numbers)
        page = number if rng.random() < 0.2 else rng.randrange(PAGES)
        request = SentRequest(
            f"r{number}", page, rng.choice(("de", "en", "fr")), self._purged[page]
        )
        headers = {"user-agent": request.name, "accept-language": request.language}
        if rng.random() < 0.05:
            headers["authorization"] = "Bearer a"
        if rng.random() < 0.05:
            headers["cookie"] = "session=a"
        return request, headers

    def repeat(self, kind: type[C], act: Callable[[C], None]) -> None:
        """Call `act` repeatedly until the run ends, reconnecting after connection failures."""
        while not self.is_over.is_set():
            with contextlib.closing(kind(self._port)) as client:
                try:
                    while not self.is_over.is_set():
                        act(client)
                except (ConnectionError, AssertionError) as error:
                    # The test clients use assertions. Only a premature close is not a framing
                    # error.
                    if isinstance(error, AssertionError) and not str(error).startswith("closed"):
                        raise
                    self.outcomes["cut"] += 1

    def request_http1(self, client: Client) -> None:
        """Send and verify one HTTP/1.1 request: a GET, or a POST with the request's name as its
        body.
        """
        request, headers = self._make_request()
        upload = request.name.encode() * (self._rng.random() < 0.05)
        if upload:
            headers["content-length"] = str(len(upload))
        lines = (f"{name}: {value}" for name, value in headers.items())
        client.get(f"/{request.page}/", *lines, method="POST" if upload else "GET")
        client.send(upload)
        while (response := client.read_response()).status < 200:
            pass
        for name, value in response.fields:
            if name.lower() == b"set-cookie" and value.decode() != f"session={request.name}":
                raise WrongResponseError(
                    f"another client's cookie: {request} got {response.fields}"
                )
        self.outcomes[request.verify(response.status, response.body)] += 1

    def request_http2(self, client: Http2Client) -> None:
        """Send and verify several concurrent HTTP/2 requests."""
        streams = {}
        for request, headers in (self._make_request() for _ in range(STREAMS)):
            streams[client.send_request(f"/{request.page}/", *headers.items())] = request
        for stream, request in streams.items():
            response = client.read_stream(stream)
            self.outcomes[
                request.verify(response.status, response.body, is_complete=response.is_whole)
            ] += 1
            del client.responses[stream], client.credit[stream]

    def purge(self, client: Client) -> None:
        """Purge one URL exactly or by prefix. The origin counts the purge before it, clients after
        it.
        """
        page, way = self._rng.randrange(PAGES), self._rng.choice(("url", "prefix"))
        self._origin.purges[page] += 1
        client.get(f"/{page}/", f"NeuroCache-Purge: {way}", method="PURGE")
        if (response := client.read_response()).status != 200:
            raise WrongResponseError(f"purge rejected: {response}")
        self._purged[page] = self._origin.purges[page]
        self.outcomes["purges"] += 1
        self.is_over.wait(PURGE_PAUSE_S)

    def run(self, seconds: float) -> list[str]:
        """Run for `seconds` or until the first error, and return the errors."""
        with ThreadPoolExecutor(2 * CLIENTS + 1) as pool:
            tasks = [pool.submit(self.repeat, Client, self.purge)]
            for _ in range(CLIENTS):
                tasks.append(pool.submit(self.repeat, Client, self.request_http1))
                tasks.append(pool.submit(self.repeat, Http2Client, self.request_http2))
            began_s, minutes = time.monotonic(), 0
            try:
                while not wait(tasks, 0.1, FIRST_EXCEPTION).done:
                    past_s, outcomes = time.monotonic() - began_s, self.outcomes.copy()
                    if (
                        past_s >= seconds
                        and outcomes.total() >= REQUESTS_MIN
                        and outcomes["purges"]
                    ):
                        break
                    if past_s // 60 > minutes:
                        minutes += 1
                        print_progress(f"{minutes} min: {dict(outcomes)}")
            finally:
                self.is_over.set()
        return [repr(error) for task in tasks if (error := task.exception())]


def soak(
    options: argparse.Namespace, origin: Server, stack: contextlib.ExitStack
) -> tuple[list[str], list[str]]:
    """Run the soak test and return its errors. It has no performance target."""
    seed = options.seed or random.SystemRandom().randrange(1, 1 << 31)
    faulty_origin = stack.enter_context(FaultyOrigin(seed))
    threading.Thread(target=faulty_origin.serve_forever, args=(0.05,), daemon=True).start()
    stack.callback(faulty_origin.shutdown)
    node = Node(
        origin.folder.parent / "node", faulty_origin.server_address[1], (), options.core,
        binary=options.program, threads=options.threads,
        extra_args=("--set", "admin.purge_from=127.0.0.1"),
    )  # fmt: skip
    start(stack, node)
    run = Soak(node.port, faulty_origin)
    faults = run.run(0 if options.tiny else 60 * options.minutes) + faulty_origin.faults
    print(
        f"seed {seed}; clients: {dict(run.outcomes)}\norigin: "
        f"{dict(faulty_origin.told.most_common())}"
    )
    if run.outcomes["whole"] < run.outcomes["refused"] + run.outcomes["cut"]:
        faults.append("most requests failed, although few origin responses were faulty")
    try:
        metrics = node.read_metrics()
    except OSError as error:
        faults.append(f"the node stopped responding: {error}")
    else:
        print(
            ", ".join(f"{name} {metrics.get(name, 0):.0f}" for name in ("native_hits_total", *BUGS))
        )
        faults += [f"neurocache_{name} is {metrics[name]}" for name in BUGS if metrics.get(name)]
    if faults:
        lines = (node.folder / "log.txt").read_text(errors="replace").splitlines()
        print_progress(
            "\n".join([line for line in lines if '"level":"error"' in line][:10] + lines[-10:])
        )
    return faults, []

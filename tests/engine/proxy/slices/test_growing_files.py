"""A rule's TTL does not freeze a file that is still being written.

The node's clocks are stepped, so no test waits for a TTL.
"""

from __future__ import annotations

import contextlib
import email.utils
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.ranges import Span, parse_range
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.stepped_clock import clock, step

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = ["clock"]
pytestmark = pytest.mark.slow

SLICE_BYTES = 65_536
SEGMENT_BYTES = 25_000
CONTENT = random.Random(0).randbytes(12 * SEGMENT_BYTES)
HOUR_S = 3_600
FILES = {
    "video": ("/live/stream.ts", "video/mp2t"),
    "mirror": ("/debian/pool/main/a.deb", "application/octet-stream"),
    "wordpress": ("/wp-content/uploads/talk.mp4", "video/mp4"),
    "website": ("/webcam.jpg", "image/jpeg"),
    "default": ("/build.log", "text/plain"),
    "override": ("/build.log", "text/plain"),
    "force": ("/build.log", "text/plain"),
}
"""The path and type of a file that gets a TTL, for each recipe or mode of a rule."""


class File:
    """A file at a web server, and a node in front of that."""

    node: ServedNode

    def __init__(self, rules: str, control: Path) -> None:
        self.path, content_type = FILES[rules]
        self.headers = {"Content-Type": content_type, "Accept-Ranges": "bytes"}
        self.length = 2 * SEGMENT_BYTES
        self.modified_s = int(time.time()) - 24 * HOUR_S
        self.evaluates_preconditions = True
        self.request_count = 0
        self.sent_bytes = 0
        self._control = control
        self._passed_s = 0

    @property
    def now_s(self) -> int:
        return int(time.time()) + self._passed_s

    def pass_time(self, seconds: int) -> None:
        self._passed_s += seconds
        step(self._control, wall_s=0, passed_s=self._passed_s)

    def respond(self, sent: RecordedRequest) -> None:
        if sent.target.decode() != self.path:
            sent.respond(b"", status=b"404 Not Found")
            return
        self.request_count += 1
        body, etag = CONTENT[: self.length], b'"%d"' % self.length
        headers = self.headers | {
            "Date": email.utils.formatdate(self.now_s, usegmt=True),
            "Last-Modified": email.utils.formatdate(self.modified_s, usegmt=True),
            "ETag": etag.decode(),
        }
        span = parse_range(sent.get(b"range") or b"", self.length)
        status = b"200 OK"
        if self.evaluates_preconditions and sent.get(b"if-none-match") == etag:
            status, body = b"304 Not Modified", b""
            headers = {name: headers[name] for name in ("Date", "Last-Modified", "ETag")}
        elif isinstance(span, Span) and sent.get(b"if-range") in (None, etag):
            status, body = b"206 Partial Content", body[span.offset : span.end]
            headers["Content-Range"] = span.content_range(self.length).decode()
            headers.pop("Accept-Ranges")  # As nginx does.
        elif span is not None and sent.get(b"if-range") is None:
            status, body = b"416 Range Not Satisfiable", b""
            headers = {"Content-Range": f"bytes */{self.length}"}
        self.sent_bytes += len(body)
        lines = (f"{name}: {value}".encode() for name, value in headers.items())
        sent.respond(body, *lines, status=status)

    def get(self, wanted: str = "") -> tuple[int, dict[str, str], bytes]:
        headers = {"Range": f"bytes={wanted}"} if wanted else {}
        return request(self.node.edge, "GET", self.path, headers=headers)

    def read_ttl_s(self, wanted: str = "") -> int:
        """Return the TTL with which the file is stored, including its age."""
        self.get(wanted)
        _, headers, _ = self.get(wanted)
        found = re.search(r"; hit; ttl=(\d+)", headers["cache-status"])
        # On a slow host, a short TTL may have ended.
        return int(found[1]) + int(headers["age"]) if found else 0


@contextlib.contextmanager
def serve_file(
    control: Path, rules: str = "video", slice_bytes: int = SLICE_BYTES
) -> Iterator[tuple[File, RecordingOrigin]]:
    file = File(rules, control)
    is_mode = rules in ("default", "override", "force")
    line = f'ttl = [{{ ttl = "1d", mode = "{rules}" }}]' if is_mode else f'recipe = "{rules}"'
    with RecordingOrigin() as origin:
        origin.default = file.respond
        control.with_name("neurocache.toml").write_text(
            f'[[site]]\nhosts = ["*"]\norigins = ["{origin.url}"]\n{line}\n'
            f"cache.slice_bytes = {slice_bytes}\n"
        )
        with served(control.parent, "--no-cluster") as file.node:
            yield file, origin


@pytest.mark.parametrize("form", ["{first}-{last}", "{first}-", "{overlap}-{last}"])
@pytest.mark.parametrize(
    ("slice_bytes", "first_range"), [(SLICE_BYTES, "0-99"), (SLICE_BYTES, ""), (0, "")]
)
def test_each_appended_segment_is_delivered(
    clock: Path, form: str, slice_bytes: int, first_range: str
) -> None:
    with serve_file(clock, slice_bytes=slice_bytes) as (file, _):
        file.get(first_range)
        while file.length < len(CONTENT):
            first, overlap = file.length, file.length - 100
            file.length += SEGMENT_BYTES
            file.pass_time(2)
            sent_bytes = file.sent_bytes
            wanted = form.format(first=first, overlap=overlap, last=file.length - 1)
            expected = CONTENT[overlap if "overlap" in form else first : file.length]
            assert file.get(wanted)[::2] == (206, expected)
            count = file.request_count
            assert file.get(wanted)[::2] == (206, expected)
            assert file.request_count == count, "the second viewer gets a hit"
            if slice_bytes:
                assert file.sent_bytes - sent_bytes <= 2 * slice_bytes
        assert file.get()[2] == CONTENT


@pytest.mark.parametrize("first_range", ["", "0-99"])
def test_viewers_of_a_new_segment_share_one_request(clock: Path, first_range: str) -> None:
    with serve_file(clock) as (file, origin), ThreadPoolExecutor(5) as pool:
        file.get(first_range)
        wanted = f"{file.length}-{file.length + 999}"
        expected = CONTENT[file.length : file.length + 1_000]
        file.length += SEGMENT_BYTES
        held: list[RecordedRequest] = []
        origin.default = held.append
        replies = pool.map(file.get, [wanted] * 5)

        def count_waiting() -> float:
            return file.node.read_metric("requests_in_flight")

        wait_until(lambda: held and count_waiting() == 5, "all viewers wait")
        file.respond(*held)
        assert [reply[::2] for reply in replies] == [(206, expected)] * 5


@pytest.mark.parametrize("evaluates_preconditions", [True, False])
@pytest.mark.parametrize("first_range", ["", "0-99"])
def test_ranges_past_the_end_cause_one_request_per_second_and_remove_nothing(
    clock: Path, first_range: str, evaluates_preconditions: bool
) -> None:
    with serve_file(clock) as (file, _):
        file.length, file.evaluates_preconditions = len(CONTENT), evaluates_preconditions
        file.get(first_range)
        file.request_count, started_s = 0, time.monotonic()
        for number in range(50):
            assert file.get(f"{file.length + number * SLICE_BYTES + SLICE_BYTES}-")[0] == 416
        assert 1 <= file.request_count <= 1 + time.monotonic() - started_s
        assert "; hit" in file.get("0-99")[1]["cache-status"]


@pytest.mark.parametrize(
    ("wanted", "headers"),
    [
        ("0-9999999", {}),
        ("-9999999", {}),
        ("100-", {}),
        ("9999999-", {"Cache-Control": "max-age=3600"}),
        ("9999999-", {"Content-Type": "text/html"}),
    ],
)
def test_other_ranges_and_other_responses_are_not_revalidated(
    clock: Path, wanted: str, headers: dict[str, str]
) -> None:
    with serve_file(clock, "default") as (file, _):
        file.headers |= headers
        file.get()
        file.pass_time(2)
        assert "; hit" in file.get(wanted)[1]["cache-status"]


@pytest.mark.parametrize("wanted", ["", "0-"])
@pytest.mark.parametrize("rules", FILES)
def test_upload_in_progress_is_replaced_and_then_gets_the_full_ttl(
    clock: Path, rules: str, wanted: str
) -> None:
    with serve_file(clock, rules) as (file, _):
        for file.length in (SEGMENT_BYTES, 5 * SEGMENT_BYTES, len(CONTENT)):
            file.modified_s = file.now_s
            file.pass_time(11)
            assert file.get(wanted)[2] == CONTENT[: file.length]
        file.pass_time(2 * HOUR_S)  # A heuristic TTL grows with the age of the file.
        sent_bytes = file.sent_bytes
        assert file.read_ttl_s(wanted) >= 300
        assert file.sent_bytes == sent_bytes


@pytest.mark.parametrize(
    ("modified_s", "headers", "ttl_s"),
    [
        (0, {}, 10),
        (5, {}, 10),
        (-60, {}, 24 * HOUR_S),
        (HOUR_S, {}, 24 * HOUR_S),
        (0, {"Cache-Control": "max-age=600"}, 600),
        (0, {"Content-Type": "text/html"}, 24 * HOUR_S),
        (0, {"Accept-Ranges": "none"}, 24 * HOUR_S),
    ],
)
def test_only_a_recently_modified_file_gets_a_short_ttl(
    clock: Path, modified_s: int, headers: dict[str, str], ttl_s: int
) -> None:
    with serve_file(clock, "override") as (file, _):
        file.headers |= headers

        def has_ttl() -> bool:
            file.modified_s = file.now_s + modified_s
            return file.read_ttl_s() == ttl_s

        wait_until(has_ttl, f"a hit with a TTL of {ttl_s} s")

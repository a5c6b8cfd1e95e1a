"""Parsing access logs of various servers. Invalid lines are counted and skipped."""

from __future__ import annotations

import gzip
import io
import json

import pytest

from neuro.features.learning.sessions.access_log_parser import (
    LINE_BYTES_MAX,
    AccessLogReader,
    AccessRecord,
)

# The example of Apache's documentation of mod_log_config.
COMBINED = (
    b'127.0.0.1 - frank [10/Oct/2000:13:55:36 -0700] "GET /apache_pb.gif HTTP/1.0" 200 2326 '
    b'"http://www.example.com/start.html" "Mozilla/4.08 [en] (Win98; I ;Nav)"'
)
FRANK = AccessRecord(
    client="127.0.0.1",
    time_s=971_211_336.0,
    method="GET",
    host="",
    url="/apache_pb.gif",
    status=200,
    size_bytes=2326,
    referer="http://www.example.com/start.html",
    agent="Mozilla/4.08 [en] (Win98; I ;Nav)",
)


def read(data: bytes) -> tuple[list[AccessRecord], AccessLogReader]:
    reader = AccessLogReader(io.BytesIO(data))
    return list(reader), reader


def read_one(line: bytes) -> AccessRecord:
    records, reader = read(line)
    assert reader.bad_lines == 0, line
    (record,) = records
    return record


def test_combined_log_format() -> None:
    assert read_one(COMBINED) == FRANK


def test_common_log_format_has_neither_referrer_nor_agent() -> None:
    line = COMBINED[: COMBINED.index(b' "http:')]
    assert read_one(line) == FRANK._replace(referer="", agent="")


def test_a_virtual_host_may_stand_in_front() -> None:
    assert read_one(b"WWW.Example.com:80 " + COMBINED) == FRANK._replace(host="www.example.com:80")


def test_the_name_of_a_user_may_hold_spaces() -> None:
    assert read_one(COMBINED.replace(b"frank", b"frank van dyke")) == FRANK


def test_a_request_in_absolute_form_gives_the_host() -> None:
    line = COMBINED.replace(b"GET /apache_pb.gif", b"GET http://Other.example/a?b=http://c/")
    assert read_one(line) == FRANK._replace(host="other.example", url="/a?b=http://c/")


def test_http_0_9_had_no_version() -> None:
    assert read_one(COMBINED.replace(b" HTTP/1.0", b"")) == FRANK


def test_escapes_of_nginx_and_apache_are_undone() -> None:
    nginx = read_one(COMBINED.replace(b"Mozilla", rb"a\x22b\x5Cc\xE4"))
    assert nginx.agent.startswith('a"b\\c\xe4')
    apache = read_one(COMBINED.replace(b"Mozilla", rb"a\"b\\c"))
    assert apache.agent.startswith('a"b\\c')


@pytest.mark.parametrize(
    "headers",
    [
        {  # nginx with a custom log_format.
            "remote_addr": "127.0.0.1",
            "time_iso8601": "2000-10-10T13:55:36-07:00",
            "request": "GET /apache_pb.gif HTTP/1.0",
            "status": "200",
            "body_bytes_sent": "2326",
            "http_referer": FRANK.referer,
            "http_user_agent": FRANK.agent,
        },
        {
            "client": "127.0.0.1",
            "time_local": "10/Oct/2000:13:55:36 -0700",
            "request_method": "GET",
            "request_uri": "/apache_pb.gif",
            "status": 200,
            "bytes_sent": 2326,
            "referer": FRANK.referer,
            "http_user_agent": FRANK.agent,
        },
        {  # Caddy
            "level": "info",
            "ts": 971211336.0,
            "request": {
                "remote_ip": "127.0.0.1",
                "method": "GET",
                "uri": "/apache_pb.gif",
                "headers": {"Referer": [FRANK.referer], "User-Agent": [FRANK.agent]},
            },
            "size": 2326,
            "status": 200,
        },
    ],
)
def test_json_logs(headers: dict[str, object]) -> None:
    assert read_one(json.dumps(headers).encode()) == FRANK


def test_impossible_response_size_is_a_corrupt_line() -> None:
    line = {"ts": 1, "method": "GET", "url": "/", "status": 200, "bytes": 10**30}
    reader = AccessLogReader(io.BytesIO(json.dumps(line).encode()))
    assert (list(reader), reader.bad_lines) == ([], 1)


def test_own_format_reads_back_with_causes_and_without_a_host() -> None:
    line = rb'::1 - - [10/Oct/2000:20:55:36 +0000] "GET /a b\x22c\x5c HTTP/1.1" 304 - "-" "t\xe9st"'
    line += b" HIT fresh 0.000017 "
    expected = AccessRecord(
        "::1", 971_211_336.0, "GET", "site.test", '/a b"c\\', 304, 0, "", "t\xe9st"
    )
    assert read_one(line + b"site.test") == read_one(line + b"site.test causes=vary:*") == expected
    assert read_one(line + b"-").host == ""


def test_invalid_lines_are_counted_and_skipped() -> None:
    scans = [
        rb'203.0.113.9 - - [10/Oct/2000:13:55:36 +0000] "\x16\x03\x01\x00" 400 157 "-" "-"',
        b'203.0.113.9 - - [10/Oct/2000:13:55:36 +0000] "-" 408 0 "-" "-"',
        b'203.0.113.9 - - [99/Oct/2000:13:55:36 +0000] "GET / HTTP/1.1" 200 0 "-" "-"',
        b'203.0.113.9 - - [10/Oct/2000:13:55:36 +0000] "CONNECT a:25 HTTP/1.1" 400 0 "-" "-"',
        b'{"ts": "yesterday"}',
        b'{"a":' * 9_000,
        COMBINED[:60],
    ]
    records, reader = read(b"\n".join([*scans, b"", COMBINED, b""]))
    assert records == [FRANK]
    assert (reader.lines, reader.bad_lines) == (len(scans) + 1, len(scans))


@pytest.mark.parametrize("length", [LINE_BYTES_MAX + 1, 10 * LINE_BYTES_MAX])
def test_endless_line_is_counted_once_and_uses_no_memory(length: int) -> None:
    records, reader = read(COMBINED + b"\n" + b"x" * length + b"\n" + COMBINED)
    assert records == [FRANK, FRANK]
    assert (reader.lines, reader.bad_lines) == (3, 1)


def test_a_rotated_log_is_unpacked_and_a_cut_one_read_as_far_as_it_goes() -> None:
    packed = gzip.compress(b"\n".join([COMBINED] * 5_000), 0)
    records, reader = read(packed)
    assert (len(records), reader.damage) == (5_000, "")
    records, reader = read(packed[: len(packed) // 2])
    assert 0 < len(records) < 5_000
    assert reader.damage

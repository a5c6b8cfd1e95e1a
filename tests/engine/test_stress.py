"""A short run of `make soak NAME=stress`, and checks that it can detect faults."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bench.compiler import find_c_compiler
from tests.soak.stress.exchanges import Exchange
from tests.soak.stress.runner import run_workload
from tests.soak.stress.site import Resource, Version
from tests.soak.stress.state import Run
from tests.soak.stress.workloads.mixed import Mixed, build_guard_library
from tests.support.node_process import ServedNode
from tests.support.program import find_single_binary
from tests.support.repository import ROOT

COUNTS_MIN = {"requests": 2_000, "HTTP/1.1 with TLS": 50, "HTTP/2": 100, "HTTP/3": 50, "HIT": 100}
COUNTS_MIN |= {"request bodies": 10, "tunnels": 1, "images": 1, "purges": 1}
DEADLINE_S = 200
VERSION = Version("page1-1", "0", "", "")
MEMORY_ERRORS = """
#include <stdlib.h>
void valid(void) { volatile char *block = malloc(32); block[31] = 1; free((void *)block); }
void overrun(void) { volatile char *block = malloc(32); block[32] = 1; }
void use_after_free(void) { volatile char *block = malloc(32); free((void *)block); block[31] = 1; }
"""


@pytest.mark.slow
def test_single_binary_survives_faulty_traffic_under_guard_pages(tmp_path: Path) -> None:
    def list_missing(run: Run) -> list[str]:
        return [name for name, count in COUNTS_MIN.items() if run.counts[name] < count]

    class UntilCovered(Mixed):
        def is_done(self, run: Run, node: ServedNode) -> bool:
            return not list_missing(run) or super().is_done(run, node)

    run = run_workload(UntilCovered(requests=20_000), 1, tmp_path, [str(find_single_binary())])

    assert run.failures == []
    assert list_missing(run) == []
    assert run.counts["reloads"] > 0


RANDOM_FRAMES = [f"tests/engine/protocols/test_http{version}_hostile.py" for version in (2, 3)]


@pytest.mark.slow
@pytest.mark.parametrize(
    "selection",
    [
        pytest.param(["-k", "random", *RANDOM_FRAMES], id="random frames"),
        # A miss discards its response and sends another request.
        pytest.param(["tests/edge/sites/test_anonymity.py"], id="reduced-requests"),
    ],
)
def test_other_tests_cause_no_memory_error(tmp_path: Path, selection: list[str]) -> None:
    guarded = {"LD_PRELOAD": str(build_guard_library(tmp_path)), "NEUROCACHE_DISABLE_POOLS": "1"}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--basetemp", tmp_path / "tmp", *selection],
        cwd=ROOT,
        env=os.environ | guarded,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert "guard pages are active" in done.stderr


@pytest.mark.slow
def test_guard_pages_turn_memory_errors_into_crashes(tmp_path: Path) -> None:
    source, library = tmp_path / "errors.c", tmp_path / "_core" / "errors.so"
    source.write_text(MEMORY_ERRORS)
    library.parent.mkdir()
    options = ["-shared", "-fPIC", "-fno-builtin", "-w"]
    subprocess.run([*find_c_compiler(), *options, "-o", library, source], check=True)
    environment = os.environ | {"LD_PRELOAD": str(build_guard_library(tmp_path))}

    def call(name: str) -> int:
        command = [sys.executable, "-c", f"import ctypes; ctypes.CDLL('{library}').{name}()"]
        return subprocess.call(command, cwd=tmp_path, env=environment, stderr=subprocess.DEVNULL)

    assert call("valid") == 0
    assert call("overrun") == call("use_after_free") == -signal.SIGSEGV


@pytest.mark.parametrize(
    ("version", "last_byte", "failures"),
    [
        (VERSION, None, []),
        (VERSION, b"!", ["wrong bytes"]),
        (VERSION, b"", ["truncated body"]),
        (VERSION._replace(name="page1-2"), None, ["response for another URL"]),
        (VERSION._replace(client="other"), None, ["response for another client"]),
        (VERSION._replace(language="de"), None, ["wrong variant"]),
    ],
)
def test_wrong_responses_are_detected(
    version: Version, last_byte: bytes | None, failures: list[str]
) -> None:
    exchange, body = Exchange(Run(1), "HTTP/1.1"), version.make_body()
    exchange.method, exchange.resource, exchange.headers = "GET", Resource(VERSION.name), {}
    exchange.receive_head(200, [(b"content-disposition", version.to_header().encode())])
    exchange.body += body if last_byte is None else body[:-1] + last_byte

    exchange.finish(is_complete=True)

    assert [failure.partition(":")[0] for failure in exchange.run.failures] == failures

"""`ctl` and `version` import only what they need: scripts and health checks run them in loops."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

HEAVY = [
    "fastapi",
    "pydantic",
    "pydantic_core",
    "neuro.telemetry.schemas",
    "starlette",
    "uvicorn",
    "uvloop",
    "torch",
    "numpy",
    "onnxruntime",
    "rich",
    "asyncio",
    "ssl",
    "http.client",
    "email",
    "prometheus_client",
    "neuro.native",
    "neuro._core",
    "neuro.server",
    "neuro.engine",
    "neuro.edge.sites",
    "neuro.config",
    "neuro.raft",
    "cryptography",
    "msgpack",
]
HTTP_CLIENT = {"http.client", "email", "ssl"}
KV_CLIENT = {"asyncio", "ssl", "msgpack", "neuro.native", "neuro._core"}

PROGRAM = """
import sys
from neuro.cli.main import main
main(sys.argv[1:])
print("modules", *sys.modules)
"""


@pytest.mark.parametrize(
    ("args", "needed"),
    [
        (["ctl", "health", "--admin", "127.0.0.1:1"], HTTP_CLIENT),
        (["ctl", "status", "--admin", "127.0.0.1:1"], HTTP_CLIENT),
        (["ctl", "get", "k", "--endpoints", "127.0.0.1:1"], KV_CLIENT),
        (["ctl", "members", "list", "--endpoints", "127.0.0.1:1"], KV_CLIENT),
        (["ctl", "--help"], {"rich"}),
        (["--help"], {"rich"}),
        (["--version"], set()),
    ],
)
@pytest.mark.slow
def test_a_light_command_loads_nothing_heavy(args: list[str], needed: set[str]) -> None:
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM, *args], capture_output=True, text=True, check=True
    )
    loaded = result.stdout.splitlines()[-1].split()
    assert loaded[0] == "modules"
    assert "neuro.cli.main" in loaded
    assert not (set(HEAVY) - needed) & set(loaded)
    assert not [name for name in loaded if re.fullmatch(r"neuro\.features\.\w+\.status", name)]


@pytest.mark.slow
def test_the_check_would_see_a_heavy_module() -> None:
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM, "config", "show", "--log-level", "info"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert "neuro.config" in result.stdout.splitlines()[-1].split()

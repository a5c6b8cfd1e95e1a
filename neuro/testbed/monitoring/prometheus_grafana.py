"""Runs Prometheus and Grafana for a monitored local cluster, if they are installed.

Their configuration is written to the cluster's directory, and they exit with the monitor. The alert
rules and the dashboard are the same ones that operators import.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
from dataclasses import dataclass
from importlib import resources
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.testbed.port_reservation import reserve_port

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

SCRAPE_S: Final = 2
_STOP_S: Final = 10.0
_GRAFANA_HOMES: Final = ("/usr/share/grafana", "/usr/local/share/grafana", "/opt/grafana")
_SOURCE: Final = """\
apiVersion: 1
datasources:
  - {{ name: Prometheus, type: prometheus, url: "http://127.0.0.1:{port}", isDefault: true }}
"""
_PROVIDER: Final = """\
apiVersion: 1
providers:
  - {{ name: NeuroCache, type: file, options: {{ path: "{directory}" }} }}
"""


@dataclass(frozen=True, slots=True)
class ToolPorts:
    """The ports of Prometheus and Grafana; 0 means that the tool is not run."""

    prometheus: int = 0
    grafana: int = 0


def choose_tool_ports() -> ToolPorts:
    """Reserve ports for the installed monitoring tools. Grafana is used only with Prometheus."""
    if shutil.which("prometheus") is None:
        return ToolPorts()
    return ToolPorts(reserve_port(), reserve_port() if _find_grafana() else 0)


@contextlib.asynccontextmanager
async def run_tools(
    directory: Path, ports: ToolPorts, admin_ports: Sequence[int]
) -> AsyncIterator[None]:
    """Run Prometheus and Grafana for the duration of the context. They log to the monitor's log."""
    async with contextlib.AsyncExitStack() as stack:
        if ports.prometheus:
            args = write_prometheus(directory / "prometheus", ports.prometheus, admin_ports)
            await stack.enter_async_context(_run(args, {}))
        if ports.grafana and (found := _find_grafana()) is not None:
            program, home = found
            settings = write_grafana(directory / "grafana", ports)
            args = [program, "server", "--homepath", home]
            await stack.enter_async_context(_run(args, settings))
        yield


def write_prometheus(directory: Path, port: int, admin_ports: Sequence[int]) -> list[str]:
    """Write the Prometheus configuration to `directory`, and return the command that starts it."""
    directory.mkdir(exist_ok=True)
    rules = resources.files("neuro.testbed") / "data/prometheus-rules.yml"
    (directory / "rules.yml").write_text(rules.read_text(encoding="utf-8"), encoding="utf-8")
    document = {  # JSON is valid YAML.
        "global": {"scrape_interval": f"{SCRAPE_S}s", "evaluation_interval": f"{SCRAPE_S}s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [
            {
                "job_name": "neurocache",
                "static_configs": [{"targets": [f"127.0.0.1:{each}" for each in admin_ports]}],
            }
        ],
    }
    file = directory / "prometheus.yml"
    file.write_text(json.dumps(document, indent=2), encoding="utf-8")
    return [
        "prometheus",
        f"--config.file={file}",
        f"--storage.tsdb.path={directory / 'data'}",
        f"--web.listen-address=127.0.0.1:{port}",
        "--log.level=warn",
    ]


def write_grafana(directory: Path, ports: ToolPorts) -> dict[str, str]:
    """Write Grafana's data source and dashboard, and return its environment variables."""
    dashboards = directory / "dashboards"
    for subdirectory in (
        "provisioning/datasources",
        "provisioning/dashboards",
        "dashboards",
        "data",
    ):
        (directory / subdirectory).mkdir(parents=True, exist_ok=True)
    board = resources.files("neuro.testbed") / "data/grafana-dashboard.json"
    (dashboards / "neurocache.json").write_text(board.read_text(encoding="utf-8"), "utf-8")
    source = directory / "provisioning/datasources/prometheus.yaml"
    source.write_text(_SOURCE.format(port=ports.prometheus), encoding="utf-8")
    provider = directory / "provisioning/dashboards/neurocache.yaml"
    provider.write_text(_PROVIDER.format(directory=dashboards), encoding="utf-8")
    return {
        "GF_PATHS_PROVISIONING": str(directory / "provisioning"),
        "GF_PATHS_DATA": str(directory / "data"),
        "GF_PATHS_LOGS": str(directory / "data"),
        "GF_SERVER_HTTP_ADDR": "127.0.0.1",
        "GF_SERVER_HTTP_PORT": str(ports.grafana),
        "GF_AUTH_ANONYMOUS_ENABLED": "true",
        "GF_ANALYTICS_REPORTING_ENABLED": "false",
        "GF_ANALYTICS_CHECK_FOR_UPDATES": "false",
    }


def _find_grafana() -> tuple[str, str] | None:
    """Return Grafana's executable and home directory, or None if either is missing."""
    program = shutil.which("grafana")
    home = next((path for path in _GRAFANA_HOMES if Path(path, "public").is_dir()), None)
    return (program, home) if program is not None and home is not None else None


@contextlib.asynccontextmanager
async def _run(args: Sequence[str], settings: dict[str, str]) -> AsyncIterator[None]:
    process = await asyncio.create_subprocess_exec(*args, env=os.environ | settings)
    try:
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        try:
            async with asyncio.timeout(_STOP_S):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()

"""Runs nginx as an origin, or with another configuration."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.node_process import read_nginx_log
from tests.support.ports import reserve_port
from tests.support.programs import find_program
from tests.support.waiting import DEADLINE_S

CONFIGURATION = """
daemon off; master_process off; worker_processes 1; pid {folder}/pid; error_log {folder}/error.log;
events {{ worker_connections 256; }}
http {{
  access_log {folder}/access.log; client_body_temp_path {folder}/body; proxy_temp_path {folder}/p;
  fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
  gzip on; gzip_types text/plain; gzip_min_length 1; gzip_vary on;
  gzip_proxied any;
  types {{ text/plain txt; application/octet-stream bin; }}
  server {{
    listen 127.0.0.1:{port}; root {folder}/www;
    location /fresh/ {{ add_header Cache-Control "max-age=600"; }}
    location /stale/ {{ add_header Cache-Control "max-age=0"; }}
    location /redirect {{ return 302 /fresh/a.txt; }}
  }}
}}
"""


class Nginx:
    def __init__(self, folder: Path, configuration: str = CONFIGURATION) -> None:
        self.folder = folder
        self.port = reserve_port()
        self.url = f"http://127.0.0.1:{self.port}"
        for name in ("www/fresh", "www/stale"):
            (folder / name).mkdir(parents=True)
            (folder / name / "a.txt").write_bytes(b"text " * 2_000)
            (folder / name / "b.bin").write_bytes(bytes(range(256)) * 8_192)
        (folder / "conf").write_text(configuration.format(folder=folder, port=self.port))

    def served(self) -> list[str]:
        lines = read_nginx_log(self.folder / "access.log", self.port)
        return [
            line.split('"')[1].split(" ")[1] + " " + line.split('"')[2].split()[0] for line in lines
        ]


@pytest.fixture
def nginx(tmp_path: Path) -> Iterator[Nginx]:
    with run_nginx(tmp_path) as server:
        yield server


@contextlib.contextmanager
def run_nginx(folder: Path, configuration: str = CONFIGURATION) -> Iterator[Nginx]:
    """Run nginx with its files in this directory. `configuration` has `{folder}` and `{port}`."""
    server = Nginx(folder, configuration)
    program = find_program("nginx")
    assert program is not None
    log = folder / "error.log"
    command = [str(program), "-e", str(log), "-c", str(folder / "conf"), "-p", str(folder)]
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        yield server
    finally:
        process.terminate()
        process.wait(DEADLINE_S)


async def wait_for(port: int) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while True:
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", port)
            except OSError:
                await asyncio.sleep(0.02)
                continue
            writer.close()
            return

"""The reverse proxies in front of a node."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.node_process import wait_until
from tests.support.ports import reserve_ports
from tests.support.programs import find_program
from tests.support.repository import ROOT

PROXIES = ("nginx", "undeclared", "caddy")
"""nginx and Caddy as the guide configures them, and an nginx that a node cannot recognize."""
_GUIDE = ROOT / "docs/guides/traffic/behind-a-proxy.md"
_NGINX = """
daemon off; master_process off; pid nginx.pid; error_log nginx.log; events {{}}
http {{
  access_log off; client_body_temp_path .; proxy_temp_path .;
  fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server {{
    listen 127.0.0.1:{https} ssl http2; listen 127.0.0.1:{http};
    ssl_certificate {pem}; ssl_certificate_key {pem};
    {location}
  }}
}}
"""
_UNDECLARED = """location / {
  proxy_pass $scheme://127.0.0.1:8080; proxy_http_version 1.1; proxy_bind $remote_addr;
  proxy_set_header Host $http_host;
}"""
_CADDY = """{{
  admin off
  auto_https off
  servers {{
    protocols h1 h2
  }}
}}
https://:{https} {{
  bind 127.0.0.1
  tls {pem} {pem}
  {directive}
}}
http://:{http} {{
  bind 127.0.0.1
  {directive}
}}
"""


def _quote_guide(pattern: str) -> str:
    return str(re.findall(pattern, _GUIDE.read_text(), re.DOTALL)[0])


@contextlib.contextmanager
def run_proxy(name: str, directory: Path, pem: Path, node_port: int) -> Iterator[dict[str, int]]:
    """Run one of `PROXIES` in a new directory, and yield its port for each scheme."""
    ports = dict(zip(("https", "http"), reserve_ports(2), strict=True))
    file = directory / "proxy.conf"
    if name == "caddy":
        text = _CADDY.format(**ports, pem=pem, directive=_quote_guide(r"reverse_proxy \S+"))
        command = ["caddy", "run", "--adapter", "caddyfile", "--config", str(file)]
    else:
        location = _quote_guide(r"location / \{.*?\}") if name == "nginx" else _UNDECLARED
        text = _NGINX.format(**ports, pem=pem, location=location)
        command = [find_program("nginx") or "nginx", "-e", "stderr", "-p", str(directory)]
        command += ["-c", str(file)]
    directory.mkdir()
    file.write_text(text.replace("127.0.0.1:8080", f"127.0.0.1:{node_port}"))
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory)}
    with (
        (directory / "output").open("wb") as output,
        subprocess.Popen(command, env=environment, stdout=output, stderr=output) as process,
    ):

        def is_listening() -> bool:
            assert process.poll() is None, (directory / "output").read_text()
            with contextlib.suppress(ConnectionRefusedError):
                for port in ports.values():
                    socket.create_connection(("127.0.0.1", port)).close()
                return True
            return False

        try:
            wait_until(is_listening, name)
            yield ports
        finally:
            process.kill()

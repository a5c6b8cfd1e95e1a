"""Varnish and Traffic Server, configured for the same jobs as NeuroCache and nginx."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from bench.hits.servers import TrafficServer, Varnish
from bench.misses.servers import write_certificate
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from pathlib import Path

    from bench.configs.rows import Row


def _append(file: Path, text: str) -> None:
    file.write_text(file.read_text() + text)


@dataclass(kw_only=True)
class RecipeVarnish(Varnish):
    """Varnish with a session bypass, a key without tracking parameters, and optional gzip."""

    row: Row

    def command(self) -> list[str]:
        """Extend the VCL, and return the command."""
        command = super().command()
        compresses = "true" if self.row.is_compressed else "false"
        rules = f"""
sub vcl_recv {{
  if (req.http.Cookie ~ "(^|; )sessionid=") {{ return (pass); }}
  unset req.http.Cookie;
  if (req.url ~ "\\?") {{ set req.url = regsuball(req.url, "(utm_[a-z]+|gclid)=[^&]*&?", ""); }}
}}
sub vcl_backend_response {{
  if (beresp.http.Content-Type ~ "^text/") {{ set beresp.do_gzip = {compresses}; }}
}}
"""
        _append(self.folder / "main.vcl", rules)
        return [*command, "-p", "gzip_level=1"]  # nginx's default.


@dataclass(kw_only=True)
class RecipeTrafficServer(TrafficServer):
    """Traffic Server with the same rules as `RecipeVarnish`."""

    row: Row

    def command(self) -> list[str]:
        """Enable the bundled plugins, and return the command."""
        command, etc = super().command(), self.folder / "etc"
        (etc / "bypass.config").write_text(
            "cond %{READ_REQUEST_HDR_HOOK}\ncond %{CLIENT-HEADER:Cookie} /sessionid=/\n"
            "set-config proxy.config.http.cache.http 0\n"
        )
        (etc / "compress.config").write_text(
            "cache true\nsupported-algorithms gzip\ncompressible-content-type text/*\n"
        )
        plugins = [
            f"header_rewrite.so {etc}/bypass.config",
            "cachekey.so --exclude-match-params=^(utm_|gclid)",
            *[f"compress.so {etc}/compress.config"] * self.row.is_compressed,
        ]
        _append(etc / "plugin.config", "\n".join(plugins) + "\n")
        return command


class SecureTrafficServer(TrafficServer):
    """Traffic Server with an additional TLS port."""

    secure_port = 0

    def command(self) -> list[str]:
        """Add the port and a certificate, and return the command."""
        command, etc = super().command(), self.folder / "etc"
        self.secure_port = reserve_port()
        ports = f"{self.port}:ip-in=127.0.0.1 {self.secure_port}:ssl:ip-in=127.0.0.1"
        _append(etc / "records.config", f"CONFIG proxy.config.http.server_ports STRING {ports}\n")
        certificate = f"dest_ip=* ssl_cert_name={write_certificate(self)}\n"
        (etc / "ssl_multicert.config").write_text(certificate)
        return command

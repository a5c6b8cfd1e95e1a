"""`neurocache doctor`: each line ok, warn or fail, with what mends it.

Owns the output and its exit code, and what a bug report may hold. What is looked at stands in
`findings`.
"""

from __future__ import annotations

import io
import json
import platform
import re
import socket
import sys
import tarfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

import neuro
from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.local.findings import Finding, examine
from neuro.cli.local.words import JSON, OwnOption, Usage, load_running
from neuro.cli.messages import print_error, unescaped
from neuro.config import OPTIONS
from neuro.config.sites.reading import SITES_KEY, hide_credentials
from neuro.errors import AdminError, ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from neuro.config import LoadedConfig

USAGE: Final = Usage(
    "doctor",
    "Look for what keeps a node from working well; exit code 1 when something fails",
    (
        JSON,
        OwnOption("--bundle", "write an archive for a bug report, without names", "FILE"),
    ),
    (
        "neurocache doctor",
        "neurocache doctor --config /etc/neurocache/config.toml",
        "neurocache doctor --bundle report.tar.gz",
    ),
)
_COLOURS: Final = {"ok": "32", "warn": "33", "fail": "31"}
_TIMEOUT_MS: Final = 5_000
_NODE_PAGES: Final = {"status.json": "/api/v1/status", "metrics.txt": "/metrics"}
_SYSTEM_FILES: Final = ("/etc/os-release", "/proc/meminfo", "/proc/self/limits", "/proc/loadavg")
_TEXT_BYTES_MAX: Final = 1 << 20

_LOGIN: Final = re.compile(r"://[^/@\s]+@")
_BEARER: Final = re.compile(r"(?i)\b(bearer|basic) +[A-Za-z0-9._~+/=-]+")
_QUERY: Final = re.compile(r"\?[^\s\"'<>]+")
_NAMED: Final = re.compile(
    r"(?<![\w.])(?:"
    r"\d{1,3}(?:\.\d{1,3}){3}"  # IPv4
    r"|[0-9a-f]{1,4}(?::[0-9a-f]{1,4})*::(?:[0-9a-f]{1,4}(?::[0-9a-f]{1,4})*)?"  # IPv6, shortened
    r"|(?:[0-9a-f]{1,4}:){2,7}[0-9a-f]{0,4}"  # IPv6
    r"|(?:[a-z0-9_-]+\.)+[a-z]{2,24}(?![\w(])"  # host names
    r"|(?<=://)[a-z0-9_-]+(?![\w.@-])"  # those without a dot, as containers have
    r")",
    re.IGNORECASE,
)
_HARMLESS: Final = re.compile(
    r"127\..*|localhost|0\.0\.0\.0|\d+(\.\d+)?\.\d+"  # loopback, versions
    r"|[^.]+\.(toml|json|txt|pem|key|log|service|conf|md5|xz)|cluster\.md"
    rf"|{SITES_KEY}\.\d+\..*"
)
_OPTIONS: Final = frozenset(option.path for option in OPTIONS)


def main(words: Sequence[str]) -> int:
    """Prints the findings; the exit code."""
    given, others = USAGE.take(words)
    findings, loaded = _examine(others)
    if "--json" in given:
        print(json.dumps([finding._asdict() for finding in findings], indent=2))
    else:
        _print(findings)
    if "--bundle" in given:
        file = Path(given["--bundle"])
        try:
            write_bundle(file, findings, loaded)
        except OSError as error:
            print_error(f"`{file}` can not be written: {error.strerror}")
            return exit_codes.FAILED
        print(f"wrote {file}; read it before you send it", file=sys.stderr)
    has_failed = any(finding.level == "fail" for finding in findings)
    return exit_codes.FAILED if has_failed else exit_codes.OK


def _examine(words: Sequence[str]) -> tuple[list[Finding], LoadedConfig | None]:
    try:
        loaded, source = load_running(words)
    except ConfigError as error:
        fix = "mend that line; `neurocache config validate FILE` checks it"
        return [Finding("fail", "configuration", str(fault), fix) for fault in error.faults], None
    return [Finding("ok", "configuration", source), *examine(loaded.config)], loaded


def _print(findings: Sequence[Finding]) -> None:
    width = max(len(finding.subject) for finding in findings)
    for finding in findings:
        level = f"{finding.level:<4}"
        if sys.stdout.isatty():
            level = f"\033[{_COLOURS[finding.level]}m{level}\033[0m"
        unescaped(sys.stdout).write(level)
        print(f"  {finding.subject:<{width}}  {finding.text}")
        if finding.fix:
            print(f"      {'':<{width}}  fix: {finding.fix}")


# -- The archive of `neurocache doctor --bundle`: what helps to understand a fault, and names
# nobody. Secrets stand in files of their own, never read here.


class Redactor:
    """Takes names out of texts; the same one becomes the same number."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def clean(self, text: str) -> str:
        """The text without logins, tokens, queries, hosts, addresses and home directories."""
        text = text.replace(str(Path.home()), "~") if Path.home() != Path("/") else text
        host = f'"{socket.gethostname().lower()}"'  # as the node's own certificate has it
        if host in text and host != '"localhost"':
            text = text.replace(host, f'"{self._number(host)}"')
        text = _BEARER.sub(r"\1 REMOVED", _LOGIN.sub("://REMOVED@", text))
        return _NAMED.sub(self._replace, _QUERY.sub("?REMOVED", text))

    def _replace(self, match: re.Match[str]) -> str:
        name = match[0].lower()
        if name in _OPTIONS or _HARMLESS.fullmatch(name):
            return match[0]
        return self._number(name)

    def _number(self, name: str) -> str:
        return f"host-{self._numbers.setdefault(name, len(self._numbers) + 1)}"


def write_bundle(file: Path, findings: Sequence[Finding], loaded: LoadedConfig | None) -> None:
    """Writes the archive, readable by its owner.

    Raises:
        OSError: the file cannot be written.
    """
    redactor = Redactor()
    file.touch(mode=0o600)
    with tarfile.open(file, "w:gz") as archive:
        for name, text in _gather(findings, loaded):
            data = redactor.clean(text).encode()[:_TEXT_BYTES_MAX]
            facts = tarfile.TarInfo(f"neurocache-report/{name}")
            facts.size, facts.mtime, facts.mode = len(data), int(time.time()), 0o600
            archive.addfile(facts, io.BytesIO(data))


def _gather(findings: Sequence[Finding], loaded: LoadedConfig | None) -> Iterator[tuple[str, str]]:
    system = f"neurocache {neuro.__version__}\n{platform.platform()}\n{platform.libc_ver()}\n"
    for path in _SYSTEM_FILES:
        try:
            system += f"\n{path}\n{Path(path).read_text(errors='replace')}"
        except OSError as error:
            system += f"\n{path}: {error.strerror}\n"
    yield "system.txt", system
    yield "doctor.json", json.dumps([finding._asdict() for finding in findings], indent=2)
    if loaded is None:
        return
    yield "configuration.txt", "".join(_describe(loaded))
    for name, page in _NODE_PAGES.items():
        try:
            _, body = fetch(loaded.config.admin.bind, page, timeout_ms=_TIMEOUT_MS)
        except AdminError as error:
            body = error.message.encode()
        yield name, body.decode(errors="replace")


def _describe(loaded: LoadedConfig) -> Iterator[str]:
    """The configuration in lines, each site by its number: its name is that of a host."""
    titles = [f"{SITES_KEY}.{site.title}." for site in loaded.config.sites]
    for path, value in loaded.describe().items():
        shown = path
        if path.startswith(f"{SITES_KEY}."):
            title = max(filter(path.startswith, titles), key=len)
            shown = f"{SITES_KEY}.{titles.index(title) + 1}.{path.removeprefix(title)}"
        yield f"{shown} = {hide_credentials(path, value)}\n"

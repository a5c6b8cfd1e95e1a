"""Harness that runs a real application behind a node with the configuration of its recipe.

It starts and stops both, and applies the snippets of the recipe's page. It adds no node
configuration except ports and memory.
"""

from __future__ import annotations

import contextlib
import getpass
import os
import random
import re
import shlex
import signal
import socket
import sqlite3
import subprocess
import tempfile
from difflib import unified_diff
from pathlib import Path
from typing import TYPE_CHECKING

import httpx
import pytest

from tests.support.node_process import (
    DEADLINE_S,
    SLOW_POLL_S,
    ServedNode,
    clean_environment,
    read_nginx_log,
    served,
    wait_until,
)
from tests.support.ports import reserve_ports
from tests.support.program import PROGRAM
from tests.support.programs import SEARCH_PATH
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.async_api import Browser, Page

HERE = Path(__file__).parent
FETCHED = ROOT / "build/out/applications"
DEBIAN = FETCHED / "debian"
ENCODINGS = ("gzip, deflate, br, zstd", "gzip, deflate, br", "gzip, deflate", "identity")
PASSWORD = "wonderland"
LONG_S = 280
REVALIDATIONS_MAX = 3
"""Timeout for a build or an installation on a busy host."""

_NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
    log_format short '$status $body_bytes_sent $uri'; access_log access.log short;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .;
    scgi_temp_path .;
    include /etc/nginx/mime.types; default_type application/octet-stream; gzip on;
    {server}
}}
"""
_APACHE = """
ServerName localhost
Listen 127.0.0.1:{port}
PidFile apache.pid
ErrorLog apache.log
DefaultRuntimeDir .
User nobody
Group nogroup
DocumentRoot {folder}/www
TypesConfig {debian}/etc/mime.types
DirectoryIndex index.php
AddOutputFilterByType DEFLATE text/html text/plain text/css text/javascript
"""
_MODULES = "mpm_prefork authz_core dir mime filter deflate"
_LIBRARIES = ("lib/*-gnu", *(f"usr/lib/*-gnu/{end}" for end in ("", "blas", "lapack", "pulse*")))
_EXTENSIONS = "ctype curl dom fileinfo iconv intl mbstring mysqlnd mysqli pdo pdo_sqlite simplexml tokenizer xml xmlreader"


class Installation:
    """The files and servers of an application, which listens on `port` and has the public `url`."""

    def __init__(self, folder: Path, port: int, url: str, stack: contextlib.ExitStack) -> None:
        self.folder, self.port, self.url, self._stack = folder, port, url, stack
        self.www = folder / "www"

    def write(self, name: str, text: str) -> Path:
        """Write a file in the site's directory."""
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def query(self, database: str, sql: str) -> list[object]:
        """Return the first column of a query of the application's SQLite database."""
        uri = f"file:{self.folder / database}?mode=ro"
        with contextlib.closing(sqlite3.connect(uri, timeout=DEADLINE_S, uri=True)) as connection:
            return [row[0] for row in connection.execute(sql)]

    def run(self, *command: str | Path, **variables: str) -> str:
        """Run a command that must succeed, and return its output."""
        return _run(self.folder, *command, **variables)

    def start(
        self, *command: str | Path, port: int = 0, **variables: str
    ) -> subprocess.Popen[bytes]:
        """Start a server and wait until it listens. Its output is shown if the test fails."""
        process = subprocess.Popen(
            command, cwd=self.folder, env=_environment(command) | variables, start_new_session=True
        )
        self._stack.callback(stop, process)

        def listens() -> bool:
            assert process.poll() is None, f"{command[0]} has ended"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port or self.port)) == 0

        wait_until(listens, f"{command[0]} listens", deadline_s=LONG_S)
        return process

    def start_nginx(self, server: str = "", port: int = 0) -> subprocess.Popen[bytes]:
        """Start nginx with a `server` block. The default one serves the static files."""
        server = server or f"server {{ listen 127.0.0.1:{self.port}; root www; autoindex on; }}"
        file = self.write("nginx.conf", _NGINX.format(server=server))
        return self.start("nginx", "-e", "stderr", "-p", self.folder, "-c", file, port=port)

    def sent(self) -> list[tuple[int, int, str]]:
        """Return status, size and path of each nginx response since the last call."""
        file = self.folder / "access.log"
        rows = [line.split() for line in read_nginx_log(file, self.port)]
        file.write_text("")
        return [(int(status), int(size), path) for status, size, path in rows]

    def start_apache(self, lines: str = "", modules: str = "") -> subprocess.Popen[bytes]:
        """Start Apache with PHP and with Debian's default compression."""
        found = DEBIAN / "usr/lib/apache2/modules"
        loads = [
            f"LoadModule {name}_module {found}/mod_{name}.so"
            for name in f"{_MODULES} {modules}".split()
        ]
        loads += [f"LoadModule php_module {file}" for file in found.glob("libphp*.so")]
        loads += ["AddHandler application/x-httpd-php .php"]
        common = _APACHE.format(port=self.port, folder=self.folder, debian=DEBIAN)
        file = self.write("apache.conf", "\n".join([*loads, common, lines, ""]))
        settings = [
            f"extension={extension}"
            for name in _EXTENSIONS.split()
            for extension in DEBIAN.glob(f"usr/lib/php/*/{name}.so")
        ]
        settings += [f"zend_extension={file}" for file in DEBIAN.glob("usr/lib/php/*/opcache.so")]
        settings += [f"session.save_path={self.folder}", "display_errors=0", "log_errors=1"]
        self.write("php.ini", "\n".join([*settings, "max_execution_time=0"]))
        self.give_files_to_apache()
        self._stack.callback(lambda: print((self.folder / "apache.log").read_text()))
        command = (DEBIAN / "usr/sbin/apache2", "-DFOREGROUND", "-d", self.folder, "-f", file)
        return self.start(*command, PHPRC=str(self.folder), PHP_INI_SCAN_DIR="")

    def run_php(self, script: Path, *args: str) -> None:
        """Run a script with Apache's PHP settings, and give the files that it creates to Apache."""
        (php,) = DEBIAN.glob("usr/bin/php[0-9]*")
        self.run(php, script, *args, PHPRC=str(self.folder), PHP_INI_SCAN_DIR="")
        self.give_files_to_apache()

    def start_mariadb(self, database: str, port: int) -> subprocess.Popen[bytes]:
        """Start MariaDB with an empty database and without authentication."""
        (self.folder / "database" / database).mkdir(parents=True)
        options = ["--no-defaults", "--skip-grant-tables", "--bind-address=127.0.0.1"]
        options += [f"--user={getpass.getuser()}", f"--basedir={DEBIAN}/usr", "--socket=socket"]
        options += [f"--datadir={self.folder}/database", "--innodb-flush-log-at-trx-commit=0"]
        return self.start(DEBIAN / "usr/sbin/mariadbd", *options, f"--port={port}", port=port)

    def give_files_to_apache(self) -> None:
        """Make Apache's unprivileged user the owner of all files, if the test runs as root."""
        if os.geteuid() == 0:
            self.run("chown", "-R", "nobody", ".")


class Site(Installation):
    """An installation behind a ready node."""

    def __init__(
        self, name: str, folder: Path, node: ServedNode, port: int, stack: contextlib.ExitStack
    ) -> None:
        self.node, self.host = node, f"localhost:{node.edge.port}"
        super().__init__(folder, port, f"https://{self.host}", stack)
        self._page = (ROOT / f"docs/recipes/{name}.md").read_text() if name else ""
        self._visitor_count = 0
        self._client = stack.enter_context(
            # A bare transport, because a client would store cookies.
            httpx.HTTPTransport(verify=False)
        )

    def paste(self, language: str) -> list[str]:
        """Return the recipe's code blocks in `language`, adapted to this site and node."""
        page = self._page.replace("example.org", self.host)
        page = page.replace("127.0.0.1:8080", str(self.node.edge))
        page = page.replace("/srv/www", str(self.www))
        return re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL)

    def purge_by_hand(self) -> None:
        """Run the last command of the recipe, which purges."""
        _, *args = shlex.split(self.paste("sh")[-1])
        self.run(*PROGRAM, *args, "--admin", str(self.node.admin), "--timeout=60s")

    def fetch(self, path: str, method: str = "GET", **extra_headers: str) -> httpx.Response:
        """Send a request as a new client with unique analytics cookies."""
        self._visitor_count += 1
        cookie = f"_ga=GA1.1.{self._visitor_count}; _fbp=fb.1.{self._visitor_count}"
        headers = {"cookie": cookie, "accept": "*/*", "accept-encoding": ENCODINGS[0]}
        headers |= {name.replace("_", "-"): value for name, value in extra_headers.items()}
        timeouts = {"timeout": httpx.Timeout(DEADLINE_S).as_dict()}
        request = httpx.Request(method, self.url + path, headers=headers, extensions=timeouts)
        response = self._client.handle_request(request)
        response.read()
        return response

    def visit(self, path: str, **headers: str) -> list[httpx.Response]:
        """Send one request for each `Accept-Encoding` value that browsers use."""
        return [self.fetch(path, accept_encoding=value, **headers) for value in ENCODINGS]

    def fetch_hit(self, path: str, **headers: str) -> httpx.Response:
        """Request a cached page, and check that the response is a hit.

        Some seconds after a save, the background checks can expire all pages of the site. A few
        revalidations are therefore tolerated before the hit, but no miss and no bypass.
        """
        response = self.fetch(path, **headers)
        for _ in range(REVALIDATIONS_MAX):
            if "fwd=stale" in response.headers["cache-status"]:
                response = self.fetch(path, **headers)
        assert (response.status_code, is_hit(response)) == (200, True), response.headers
        return response

    def wait_for_link(self, path: str) -> None:
        """View the front page and a page that it links to, until the node has cached the latter.

        The node follows links only after it has read robots.txt, which it retries some seconds
        after the application has started.
        """

        def is_cached() -> bool:
            self.fetch("/")
            return is_hit(self.fetch(path))

        wait_until(is_cached, f"{path} is published", poll_s=SLOW_POLL_S)

    def cached(self, path: str, **headers: str) -> set[str]:
        """Return the bodies that clients get, and check that repeated requests are hits."""
        # The second visit waits for any copy that the first has caused the node to fetch.
        self.visit(path, **headers)
        self.visit(path, **headers)
        return {self.fetch_hit(path, accept_encoding=value, **headers).text for value in ENCODINGS}

    def shared(self, path: str, **headers: str) -> str:
        """Return the one body that all clients get from the cache."""
        text, *others = self.cached(path, **headers)
        assert not others, "\n".join(unified_diff(text.splitlines(), others[0].splitlines(), n=0))
        return text

    def unshared(self, path: str, **headers: str) -> str:
        """Return the bodies that clients get, and check that each came from the origin."""
        responses = self.visit(path, **headers) + self.visit(path, **headers)
        assert not [response.headers for response in responses if is_hit(response)]
        return "".join(response.text for response in responses)

    async def open(self, browser: Browser, path: str) -> Page:
        """Open `path` in a new browser context that has analytics cookies."""
        context = await browser.new_context(base_url=self.url, ignore_https_errors=True)
        context.set_default_timeout(DEADLINE_S * 2_000)
        await context.add_cookies([{"name": "_ga", "value": "GA1.1.0", "url": self.url}])
        page = await context.new_page()
        await page.goto(path)
        return page


def is_hit(response: httpx.Response) -> bool:
    """Whether the response came from the cache."""
    return "; hit" in response.headers["cache-status"]


def is_revalidated(response: httpx.Response) -> bool:
    """Whether the response was revalidated without a body transfer."""
    return "fwd-status=304" in response.headers["cache-status"]


async def read(page: Page, path: str) -> str:
    """Navigate to `path` and return the visible text."""
    await page.goto(path)
    return await page.inner_text("body")


async def upload(page: Page, path: str) -> bytes:
    """Submit a file with the form at `path`, and return its content."""
    content = random.Random(1).randbytes(900_000)
    await page.goto(path)
    field = page.locator("[type=file]")
    await field.set_input_files({"name": "upload", "mimeType": "image/png", "buffer": content})
    async with page.expect_response(lambda response: response.request.method == "POST") as sent:
        await page.click("#upload")
    assert (await sent.value).ok
    return content


def stop(process: subprocess.Popen[bytes]) -> None:
    """Stop a server and its workers."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def make_folder(name: str, stack: contextlib.ExitStack) -> Path:
    """Create a directory outside pytest's, which the web server's user cannot read."""
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"{name}-")))
    home.chmod(0o755)
    (home / "application/www").mkdir(parents=True)
    return home / "application"


@contextlib.contextmanager
def open_site(name: str) -> Iterator[Site]:
    """Start a node with the configuration of a recipe's page."""
    with contextlib.ExitStack() as stack:
        folder = make_folder(name, stack)
        port, admin = reserve_ports(2)
        args = ("--admin", f"127.0.0.1:{admin}", "--cache-size", "128MiB")
        origin = f"http://127.0.0.1:{port}"
        page = (ROOT / f"docs/recipes/{name}.md").read_text() if name else ""
        if name == "bucket":
            (credentials,) = re.findall(r"```ini\n(.*?)```", page, re.DOTALL)
            (folder / "s3.credentials").write_text(credentials)
        if f"--for {name}" in page:
            _run(folder, *PROGRAM, "config", "init", "--for", name, "--origin", origin, *args)
        elif not name:  # No recipe.
            (folder / "neurocache.toml").write_text(f'origin.url = "{origin}"')
        else:
            (text,) = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)
            text = text.replace("/srv/www", str(folder / "www"))
            (folder / "neurocache.toml").write_text(text.replace("http://127.0.0.1:9000", origin))
        if name == "django":
            static_files = re.findall(r"```toml\n(.*?)```", page, re.DOTALL)[-1]
            route, node_table = static_files.replace("/srv/www", f"{folder}/www").split("\n\n")
            file = folder / "neurocache.toml"
            file.write_text(file.read_text().replace("[node]\n", node_table) + route)
        config = ["--config", f"{folder}/neurocache.toml"]
        config += [f"--set={each}" for each in re.findall(r"`--set (admin.purge_from=.*?)`", page)]
        node = stack.enter_context(served(folder.parent, *config, *args, program=PROGRAM))
        yield Site(name, folder, node, port, stack)
        assert not [line for line in node.log() if line["level"] == "error"]


def _run(folder: Path, *command: str | Path, **variables: str) -> str:
    done = subprocess.run(
        command,
        cwd=folder,
        env=_environment(command) | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LONG_S,
        check=False,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout[-4_000:]}\n{done.stderr[-4_000:]}"
    return done.stdout


def _environment(command: tuple[str | Path, ...]) -> dict[str, str]:
    """Return an environment without the host's client settings, with downloaded libraries."""
    kept = ("HOME", "LANG", "PYTHONPATH", "TMPDIR")
    found = {name: value for name, value in clean_environment().items() if name in kept}
    if Path(command[0]).is_relative_to(DEBIAN):
        if not DEBIAN.exists():
            pytest.fail("the applications are not there: run `make test-applications`")
        folders = (str(folder) for place in _LIBRARIES for folder in DEBIAN.glob(place))
        found["LD_LIBRARY_PATH"] = os.pathsep.join(folders)
    return found | {"PATH": SEARCH_PATH}

"""Measures the CPU time of a start, a reload, a push and an edit with many sites.

Every site has a certificate with its own ECDSA key, in a file with the key and an intermediate.
`--idle` instead measures the background checks of sites without visitors, which takes 16 minutes.
"""

from __future__ import annotations

import argparse
import contextlib
import subprocess
import tempfile
import time
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.cpu_time import cpu_time_us
from bench.prediction.browser import NAVIGATION
from neuro.features.freshness.watching.watcher import ACTIVE_S
from tests.support.certificate_files import issue, write
from tests.support.node_process import ServedNode, clean_environment, request, wait_until
from tests.support.page_origin import start_page_origin
from tests.support.ports import reserve_ports
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

NODES: Final = (1, 2, 3)
_IDLE_S: Final = 10.0
"""The interval at which a node checks its certificate files."""
_VISIT_INTERVAL_S: Final = 0.05
"""A node learns of all page views at this rate, and of only a sample at a much higher one."""
_IDLE_ROUNDS, _IDLE_ROUND_S = 3, 60
_ISSUER: Final = issue("Intermediate", issue("Root", is_authority=True), is_authority=True)


def write_certificate(directory: Path, number: int) -> None:
    """Issue a new certificate for one site."""
    host = f"site{number}.example"
    leaf = issue(host, _ISSUER, names=(host,))
    write(directory / "tls" / f"{host}.pem", leaf.key_pem(), leaf.pem, _ISSUER.pem)


def write_sites(directory: Path, count: int, *, is_changed: bool = False) -> Path:
    """Write the configuration. `is_changed` adds one line to the last site."""
    sites = "".join(
        f'[[site]]\nhosts = ["site{number}.example"]\norigins = ["http://127.0.0.1:9"]\n'
        for number in range(count)
    )
    file = directory / "sites.toml"
    file.write_text('[https]\ncertificates = "tls"\n' + sites + "x_cache = true\n" * is_changed)
    return file


@contextlib.contextmanager
def run_node(directory: Path, program: Sequence[str], *args: str) -> Iterator[ServedNode]:
    """Yield a node that is still starting, and kill it afterwards."""
    directory.mkdir(exist_ok=True)
    node = ServedNode(directory, "--threads", "1", *args, program=program)
    try:
        yield node
    finally:
        node.process.kill()
        node.process.wait()


def read_cpu_s(node: ServedNode) -> float:
    """Return the CPU time of all processes of a node."""
    return cpu_time_us(node.process.pid) / 1e6


def run_ctl(program: Sequence[str], node: ServedNode, *args: str) -> None:
    """Run `neurocache ctl`, and exit if it fails."""
    command = [*program, "ctl", *args, "--admin", str(node.admin), "--timeout", "600s"]
    subprocess.run(command, env=clean_environment(), stdout=subprocess.DEVNULL, check=True)


def measure_node(directory: Path, program: Sequence[str], count: int, idle_s: float) -> None:
    """Print the CPU time of one node for two starts, for reloads and while it is idle."""
    file = write_sites(directory, count)
    with run_node(directory / "single", program, "--config", str(file)) as node:
        node.wait_until_ready()
        print(f"first start: {read_cpu_s(node):.2f} s", flush=True)
    with run_node(directory / "single", program, "--config", str(file)) as node:
        node.wait_until_ready()
        print(f"next start: {read_cpu_s(node):.2f} s", flush=True)
        write_sites(directory, count, is_changed=True)
        for change in ("site", "certificate"):
            if change == "certificate":
                write_certificate(directory, 0)
            before_s = read_cpu_s(node)
            run_ctl(program, node, "config", "reload")
            print(f"reload of one {change}: {read_cpu_s(node) - before_s:.2f} s", flush=True)
        before_s = read_cpu_s(node)
        time.sleep(idle_s)
        print(f"idle: {(read_cpu_s(node) - before_s) / idle_s:.1%} of a core", flush=True)


def measure_cluster(directory: Path, program: Sequence[str], count: int) -> int:
    """Print each node's CPU time for pushes to node 1, and return the number of elections."""
    ports = {node: reserve_ports(2) for node in NODES}
    peers = ",".join(f"{node}=127.0.0.1:{raft}/{kv}" for node, (raft, kv) in ports.items())
    args = ("--peers", peers)
    with contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(run_node(directory / str(node), program, "--id", str(node), *args))
            for node in NODES
        ]
        for node in nodes:
            node.wait_until_ready()

        def read_term() -> int:
            events = (event for each in nodes for event in each.find_all("raft leader elected"))
            return max((int(event["term"]) for event in events), default=0)

        wait_until(read_term, "a leader is elected")
        first_term = read_term()
        for change in ("all sites", "one site", "one certificate", "a site edit"):
            file = write_sites(directory, count, is_changed=change != "all sites")
            if change == "one certificate":
                write_certificate(directory, 0)
            term, before_s = read_term(), [read_cpu_s(node) for node in nodes]
            command = ["config", "push", str(file)]
            if change == "a site edit":
                command = ["site", "add", "new.example", "http://127.0.0.1:9"]
            run_ctl(program, nodes[0], *command, "--canary", "0s", "--yes")
            spent = ", ".join(
                f"{read_cpu_s(node) - start_s:.2f} s"
                for node, start_s in zip(nodes, before_s, strict=True)
            )
            print(f"push of {change}: {spent}; {read_term() - term} elections", flush=True)
        return read_term() - first_term


def measure_idle_sites(directory: Path, program: Sequence[str], count: int) -> None:
    """Print the costs of sites with a recipe, once their only visit is `ACTIVE_S` ago."""
    origin = start_page_origin(lambda _: ["<html><body>Welcome</body></html>"], paths=())
    site = '[[site]]\nhosts = ["site{}.example"]\norigins = ["{}"]\nrecipe = "website"\n'
    file = directory / "idle.toml"
    file.write_text("".join(site.format(number, origin.url) for number in range(count)))
    with origin, run_node(directory / "idle", program, "--config", str(file)) as node:
        node.wait_until_ready()
        for number in range(count):
            headers = NAVIGATION | {"host": f"site{number}.example"}
            assert request(node.edge, "GET", "/", headers=headers)[0] == HTTPStatus.OK
            time.sleep(_VISIT_INTERVAL_S)
        time.sleep(ACTIVE_S)
        for _ in range(_IDLE_ROUNDS):
            origin.take()
            before_s = read_cpu_s(node)
            time.sleep(_IDLE_ROUND_S)
            share = (read_cpu_s(node) - before_s) / _IDLE_ROUND_S
            rate = len(origin.take()) / _IDLE_ROUND_S
            print(f"idle sites: {share:.1%} of a core, {rate:.1f} origin requests/s", flush=True)


def main(args: Sequence[str] | None = None) -> int:
    """Run the benchmark. With `--check`, return 1 if a push caused an election."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, default=10_000)
    parser.add_argument("--only", choices=("node", "cluster"))
    parser.add_argument("--idle", action="store_true", help="measure idle sites with a recipe")
    parser.add_argument("--program", type=Path, help="a single binary instead of the source tree")
    parser.add_argument("--tiny", action="store_true")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args(args)
    program = SOURCES if options.program is None else [str(options.program.resolve())]
    count, elections = 3 if options.tiny else options.sites, 0
    print(f"CPU time with {count:,} sites", flush=True)
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if options.idle:
            measure_idle_sites(directory, program, count)
            return 0
        for number in range(count):
            write_certificate(directory, number)
        if options.only != "cluster":
            measure_node(directory, program, count, 0.1 if options.tiny else _IDLE_S)
        if options.only != "node":
            elections = measure_cluster(directory, program, count)
    return int(options.check and elections > 0)


if __name__ == "__main__":
    raise SystemExit(main())

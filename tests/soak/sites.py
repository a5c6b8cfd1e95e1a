"""The lifecycle test: random site edits, rollbacks, file deletions, resizes, restarts and kills.

Run it with `python -m tests.soak.sites`. `TEST_PROGRAM` selects a single binary. The test uses only
the nodes' ports, files and signals.

After each step, every host on every node must respond like a new node with an empty cache. Starting
one for each step would be too slow, so a first reference node serves every possible site once. Every
`REFERENCE_EVERY` steps, another one starts with the current sites and files, and must also agree.
One site is never edited, and receives requests during all steps.

These documented differences are accepted:

- A site keeps the responses that it has cached with its earlier origins and error pages.
- A change that replaces a site's first host and keeps its other one is an edit of that site.
- A running site keeps a file that is deleted. Without its directory, it may respond with 502 or 504.
- A reload without any change reports a certificate that it cannot read again.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import random
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.soak import site_model as model
from tests.soak.site_model import LINK, STEADY, Response, Site, Sites
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import SLOW_POLL_S, ServedNode, request, served, wait_until
from tests.support.program import PROGRAM

REFERENCE_EVERY = 200
STEPS_SHOWN = 15
MISSING_MAX = 3
_SIZES = ("16MiB", "24MiB", "48MiB")
RESTART_FAILED = "restart failed, keeping the previous version"
_GATEWAY_ERRORS = (502, 504)
_POLL_S = 0.1


class Lifecycle:
    """One run of the test, with the state that it expects on the nodes."""

    def __init__(self, cluster: Cluster, deployment: model.Deployment, seed: int) -> None:
        self._cluster, self._deployment, self._random = cluster, deployment, random.Random(seed)
        self._sites = model.FIRST_SITES
        self._history: list[tuple[int, Sites]] = [(1, self._sites)]
        self._versions = {name: {site} for name, site in self._sites.items()}
        self._former_names: dict[str, set[str]] = {}
        self._missing = {node: set[str]() for node in cluster.ids}
        self._down = {node: set[str]() for node in cluster.ids}
        self._sizes = dict.fromkeys(cluster.ids, _SIZES[0])
        self._expected: dict[Site | None, dict[str, Response]] = {}
        self._serving, self._serving_lock = set(cluster.ids), threading.Lock()
        self._rollouts: dict[str, Any] = {}  # The last result of `_settle`.
        self.steps: list[str] = []
        self.differences: list[str] = []
        self.counts = Counter[str]()

    def start(self) -> None:
        """Record the responses of all possible sites, and start the nodes."""
        sites = {f"{at}.test": site for at, site in enumerate(model.ALL_SITES)}
        with self._run_reference(sites) as reference:
            for name, site in (*sites.items(), ("unknown.test", None)):
                self._expected[site] = model.fetch(reference.edge, name, name)
        assert self._expected[Site()]["page"].body == "from origin one for this site"
        for node in self._cluster.ids:
            self._deployment.install(self._cluster.make_directory(node), self._sites)
            self._spawn(node)
        self._wait_for_cluster()
        self._compare_nodes()

    def step(self) -> None:
        """Take a random step on a random node, and compare all responses."""
        weights: dict[Callable[[int], None], float] = {
            self._edit: 42,
            self._remove: 10,
            self._roll_back: 8,
            self._block: 2,
            self._reload: 6,
            self._delete_or_restore: 30,
        }
        node = self._random.choice(self._cluster.ids)
        # Starts are slow, so most of them happen when they take a site down.
        starts = (self._stop, self._resize, self._kill, self._restart, self._crash)
        weights |= dict.fromkeys(starts, 0.8 if self._find_broken(node) - self._down[node] else 0.2)
        (action,) = self._random.choices(list(weights), list(weights.values()))
        self.steps.append(f"{len(self.steps) + 1}. node {node}:")
        self.counts[action.__name__.strip("_")] += 1
        started_s = time.monotonic()
        with self._request_steady_site():
            action(node)
        self._compare_nodes()
        self._note(f"[{time.monotonic() - started_s:.2f} s]")

    def describe_state(self) -> str:
        """Return the last steps, and the sites and missing files after them."""
        lines = [*self.steps[-STEPS_SHOWN:], *(f"{n}: {site}" for n, site in self._sites.items())]
        lines += [f"node {node} lacks {sorted(each)}" for node, each in self._missing.items()]
        return "\n".join(f"  {line}" for line in lines)

    def _note(self, text: str) -> None:
        self.steps[-1] += f" {text}"

    def _differ(self, text: str) -> None:
        if not any(each.endswith(text) for each in self.differences):
            self.differences.append(f"step {len(self.steps)}: {text}")

    # -- Changes of the configuration.

    def _edit(self, node: int) -> None:
        choose, name = self._random.choice, self._random.choice(model.NAMES)
        site = self._sites.get(name, Site())
        is_alias_free = not any(each.has_alias for each in self._sites.values())
        edits = [
            site._replace(origin=self._random.choices(model.ORIGINS, (3, 3, 1))[0]),
            site._replace(rule=choose(list(model.RULES))),
            site._replace(rule=choose(("password", "none")), has_alias=is_alias_free),
            site._replace(version=1 - site.version, blocks_bot=False),
        ]
        site = choose([each for each in edits if each != self._sites.get(name)])
        self._note(f"{'edit' if name in self._sites else 'add'} {name}: {site}")
        which = {"name": _get_title(name)} if name in self._sites else {}
        table = self._deployment.make_table(name, site)
        self._change(node, {**self._sites, name: site}, "site", site=table, **which)

    def _remove(self, node: int) -> None:
        if not (names := sorted(self._sites.keys() - {STEADY})):
            self._edit(node)
            return
        self._note(f"remove {(name := self._random.choice(names))}")
        sites = {other: site for other, site in self._sites.items() if other != name}
        self._change(node, sites, "site", name=_get_title(name), remove=True)

    def _roll_back(self, node: int) -> None:
        if not (earlier := self._history[-4:-1]):
            self._edit(node)
            return
        (number, sites), keeps = self._random.choice(earlier), self._random.random() < 0.5
        self._note(f"roll back to revision {number}, keep_cache={keeps}")
        self._change(node, sites, "rollback", to=number, keep_cache=keeps)

    def _block(self, node: int) -> None:
        self._note("block a client on all sites")
        sites = {name: site._replace(blocks_bot=True) for name, site in self._sites.items()}
        self._change(node, sites, "block", user_agents=[model.BOT])

    def _reload(self, node: int) -> None:
        self._note("reload")
        status, report = self._post(node, "reload", {})
        lacks_certificate = self._missing[node].intersection(model.TLS_FILES.values())
        if status != 200 and not (lacks_certificate and not self._down[node]):
            self._differ(f"the reload of an unchanged file fails: {report}")

    def _change(self, node: int, sites: Sites, path: str, **body: Any) -> None:
        number, error = self._submit(node, path, body)
        lacking = (self._missing[each] for each in self._cluster.nodes)
        if all(model.is_acceptable(self._sites, sites, each) for each in lacking) == bool(error):
            self._differ(f"the change is wrongly {f'rejected: {error}' if error else 'accepted'}")
        self._note("(rejected)" if error else f"(revision {number})")
        self.counts["rejected changes"] += bool(error)
        if number and not error:
            self._history.append((number, sites))
            used, former = self._versions, self._former_names
            for old, new in model.list_renamed(self._sites, sites):
                used[new], former[new] = used[old], {old, *former.get(old, ())}
            self._sites = sites
            self._versions = {n: {site, *used.get(n, ())} for n, site in sites.items()}
            self._former_names = {n: names for n, names in former.items() if n in sites}

    def _submit(self, node: int, path: str, body: dict[str, Any]) -> tuple[int, str]:
        """Return the number of the new revision, and why it was rejected."""
        while True:
            before = self._rollouts
            more = {} if path == "rollback" else {"base": before["stable"], "canary_s": 0}
            status, reply = self._post(node, path, body | more)
            # After a start or a reload, a node may submit copies of its files at any time.
            if status != 409 or self._settle()["revisions"] == before["revisions"]:
                break
        if status != 200:
            return 0, f"{status} {reply}"
        rows = self._settle(number := reply["number"])["revisions"]
        aborted = (row for row in rows if (row["number"], row["state"]) == (number, "aborted"))
        return number, next((row["decision"] for row in aborted), "")

    def _post(self, node: int, path: str, body: dict[str, Any]) -> tuple[int, Any]:
        target, data = self._cluster.nodes[node], json.dumps(body).encode()
        headers = target.read_operator_headers()
        status, _, reply = request(target.admin, "POST", f"/api/v1/config/{path}", data, headers)
        return status, json.loads(reply)

    def _settle(self, number: int = 0) -> dict[str, Any]:
        """Wait until all rollouts up to `number` have ended on all nodes. Return the history."""
        history: dict[str, Any] = {}

        def is_settled(node: ServedNode) -> bool:
            history.update(node.get_private_json("/api/v1/config/history"))
            newest = max((row["number"] for row in history["revisions"]), default=0)
            running = {row["node"]: row["revision"] for row in history["nodes"]}
            wanted = dict.fromkeys(self._cluster.nodes, history["stable"])
            return newest >= number and not history["next"] and running == wanted

        nodes = self._cluster.nodes.values()
        wait_until(lambda: all(map(is_settled, nodes)), "the end of the rollout", poll_s=0.04)
        self._rollouts = history
        return history

    # -- Files and processes.

    def _delete_or_restore(self, node: int) -> None:
        missing = sorted((each, file) for each, files in self._missing.items() for file in files)
        if self._random.randrange(MISSING_MAX + 1) < len({file for _, file in missing}):
            self._restore(*self._random.choice(missing))
            return
        file = self._random.choice(sorted({*model.FILES} - self._missing[node]))
        self._note(f"delete {file}")
        self._deployment.delete(self._cluster.make_directory(node), file)
        for each in self._cluster.ids if file == LINK else (node,):
            self._missing[each].add(file)

    def _restore(self, node: int, file: str) -> None:
        self._note(f"restore {file} on node {node}")
        self._deployment.restore(self._cluster.make_directory(node), file)
        for each in self._cluster.ids if file == LINK else (node,):
            self._missing[each].remove(file)

    def _stop(self, node: int) -> None:
        self._note("stop")
        with self._take_out(node):
            self._cluster.stop(node)
            if others := sorted(self._cluster.nodes):
                self._random.choice((self._edit, self._remove))(others[0])

    def _resize(self, node: int) -> None:
        self._sizes[node] = self._random.choice([s for s in _SIZES if s != self._sizes[node]])
        self._note(f"stop, resize the cache to {self._sizes[node]}")
        with self._take_out(node):
            self._cluster.stop(node)

    def _kill(self, node: int) -> None:
        self._note("kill")
        with self._take_out(node):
            self._cluster.kill(node)

    def _restart(self, node: int) -> None:
        self._note("restart without downtime")
        target = self._cluster.nodes[node]
        count = len(target.find_all("ready"))
        failures = len(target.find_all(RESTART_FAILED))
        target.signal(signal.SIGUSR2)

        def has_failed() -> bool:
            return len(target.find_all(RESTART_FAILED)) > failures

        wait_until(
            lambda: has_failed() or len(target.find_all("ready")) > count,
            "the restart",
            poll_s=SLOW_POLL_S,
        )
        if has_failed():
            self._differ(f"the restart fails: {target.find_all(RESTART_FAILED)[-1]}")
        else:
            self._down[node] = self._find_broken(node)
        self._wait_for_cluster()

    def _crash(self, node: int) -> None:
        self._note("kill the worker")
        with self._take_out(node):
            target = self._cluster.nodes[node]
            target.replace_worker(signal.SIGKILL)
            # The new worker has a snapshot of some kinds of files, so a broken site may run.
            broken = self._cluster.read_status(node).get("broken_sites", ())
            down = {each["site"] for each in broken if each["is_down"]}
            self._down[node] = {n for n in self._find_broken(node) if _get_title(n) in down}

    @contextlib.contextmanager
    def _take_out(self, node: int) -> Iterator[None]:
        """Send no requests to a node during the block, and then start it if it has ended."""
        with self._serving_lock:
            self._serving.remove(node)
        yield
        while node not in self._cluster.nodes:
            self._note("and start")
            self._down[node] = self._find_broken(node)
            try:
                self._spawn(node).wait_until_listening()
            except AssertionError as error:
                self._cluster.kill(node)
                self._repair_start(node, error)
        self._wait_for_cluster()
        with self._serving_lock:
            self._serving.add(node)

    def _repair_start(self, node: int, error: AssertionError) -> None:
        """Report a node that does not start, and restore one file so that the run can continue."""
        if not (missing := [file for file in model.FILES if file in self._missing[node]]):
            raise error
        used = {file for name, site in self._sites.items() for file in site.list_files(name)}
        files = ", ".join(file if file in used else f"{file} (unused)" for file in missing)
        self._differ(f"node {node} does not start without {files}: {_summarize_log(error)}")
        self._restore(node, missing[0])

    def _spawn(self, node: int) -> ServedNode:
        return self._cluster.spawn(node, "--cache-size", self._sizes[node])

    def _wait_for_cluster(self) -> None:
        self._cluster.wait_until_ready()
        if len(self._cluster.ids) > 1:
            self._cluster.wait_until_joined()
        self._settle(self._history[-1][0])

    def _find_broken(self, node: int) -> set[str]:
        return {n for n, site in self._sites.items() if site.list_files(n) & self._missing[node]}

    # -- Comparisons.

    @contextlib.contextmanager
    def _request_steady_site(self) -> Iterator[None]:
        def run() -> None:
            while not is_done.wait(_POLL_S):
                with self._serving_lock:
                    for node in self._serving:
                        edge, probes = self._cluster.nodes[node].edge, ("page", "uncacheable page")
                        for probe in probes:  # A restart closes a connection after any response.
                            found = model.fetch(edge, STEADY, STEADY, [probe])[probe]
                            if found != self._expected[Site()][probe]:
                                self._differ(f"node {node}, {STEADY} during the step: {found}")

        is_done = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            client = pool.submit(run)
            try:
                yield
            finally:
                is_done.set()
            client.result()

    @contextlib.contextmanager
    def _run_reference(self, sites: Sites, missing: Collection[str] = ()) -> Iterator[ServedNode]:
        home = Path(tempfile.mkdtemp(prefix="reference-", dir=self._cluster.directory))
        self._deployment.install(home, sites)
        # Only a name that has had a certificate can lose it, so a new node lacks the key instead.
        for file in {*missing} - {LINK}:
            self._deployment.delete(home, file.replace(".test.pem", ".test.key"))
        args = ("--no-cluster", "--threads", "1", "--cache-size", _SIZES[0])
        with served(home, *args, program=PROGRAM) as node:
            yield node

    def compare_new_node(self) -> None:
        """Check the expected responses against a new node with the sites and files of node 1."""
        try:
            with self._run_reference(self._sites, self._missing[1]) as reference:
                self._compare("a new node", reference, self._find_broken(1))
        except AssertionError as error:
            self._differ(f"a new node does not start: {_summarize_log(error)}")

    def _compare_nodes(self) -> None:
        for node, target in sorted(self._cluster.nodes.items()):
            repaired = self._down[node] - self._find_broken(node)
            self._down[node] -= repaired
            for name in repaired & self._sites.keys():
                self.counts["recoveries"] += 1
                self._wait_for_other_status(target, name.replace("*", "any"), (503,))
            self._compare(f"node {node}", target, self._down[node])
            if down := self._down[node]:
                alerts = str(self._cluster.read_status(node)["alerts"])
                for name in (n for n in down if f"site {_get_title(n)} is down" not in alerts):
                    self._differ(f"node {node} has no alert for {name}")

    def _wait_for_other_status(
        self, node: ServedNode, host: str, statuses: Collection[int]
    ) -> None:
        def has_recovered() -> bool:
            return all(
                each.status not in statuses for each in model.fetch(node.edge, host, None).values()
            )

        wait_until(has_recovered, f"{host} recovers from {statuses}", poll_s=_POLL_S)

    def _compare(self, title: str, node: ServedNode, down: Collection[str]) -> None:
        for host in model.HOSTS:
            name = model.find_site(self._sites, host)
            is_directory = name is not None and self._sites[name].origin == "directory"
            lacks_directory = is_directory and LINK in self._missing[1]
            if is_directory and not lacks_directory:  # It may have returned just now.
                self._wait_for_other_status(node, host, _GATEWAY_ERRORS)
            for probe, found in model.fetch(node.edge, host, name).items():
                self.counts["responses of down sites" if name in down else "responses"] += 1
                site = None if name is None else self._sites[name]._replace(has_alias=False)
                expected = self._expected[site][probe]
                if name in down:
                    is_right = found.status == 503 and "/" not in found.body
                else:
                    is_right = (
                        found == expected
                        or self._is_cached(name, probe, found, expected)
                        or (lacks_directory and found.status in _GATEWAY_ERRORS)
                    )
                if not is_right:
                    wanted = "503" if name in down else expected
                    self._differ(f"{title}, {host} of site {name}, {probe}: {found}, not {wanted}")
            needs_certificate = name in (STEADY, *model.TLS_FILES) and host == name not in down
            if needs_certificate and not self._deployment.has_certificate(node.edge, host):
                self._differ(f"{title} does not serve the certificate of {host}")

    def _is_cached(self, name: str | None, probe: str, found: Response, expected: Response) -> bool:
        """Whether a request that passes the site's rules got what an earlier version has stored."""
        if name is None or expected.status not in (200, 404) or expected.body == model.COUNTRY:
            return False
        for former in self._former_names.get(name, ()):
            found = found._replace(body=found.body.replace(f"<{former}>", "this site"))
        versions = self._versions[name]
        rules = {each.rule if each.rule == "error page" else "none" for each in versions}
        earlier = {Site(each.origin, rule) for each in versions for rule in rules}
        responses = (self._expected[site][probe] for site in earlier)
        stored = {(each.status, each.body) for each in responses if "no-store" not in each.headers}
        # The version header is added at delivery.
        return (found.status, found.body) in stored and found.headers[-1] == expected.headers[-1]


def _summarize_log(error: AssertionError) -> str:
    """Return the error message in the log of a node that has failed to start."""
    lines = (line.strip() for line in str(error).splitlines() if not line.startswith("{"))
    return " ".join(lines) or str(error)


def _get_title(name: str) -> str:
    return "default" if name == "*" else name


def run(
    directory: Path,
    *,
    nodes: int,
    steps: int,
    seed: int,
    keeps_going: bool = False,
    control_plane: str = "raft",
) -> Lifecycle:
    """Run the test, and print each difference with the steps that led to it."""
    with contextlib.ExitStack() as stack:
        deployment = model.Deployment(directory, stack)
        etcd = enter_etcd(stack, directory, control_plane)
        cluster = stack.enter_context(Cluster(directory, count=nodes, etcd=etcd, program=PROGRAM))
        test, reported = Lifecycle(cluster, deployment, seed), 0
        try:
            test.start()
            for number in range(1, steps + 1):
                test.step()
                if number % REFERENCE_EVERY == 0 or number == steps:
                    test.compare_new_node()
                if new := test.differences[reported:]:
                    print(*new, test.describe_state(), sep="\n", flush=True)
                    reported += len(new)
                    if not keeps_going:
                        break
        except BaseException as error:
            error.add_note(f"seed {seed}, after these steps:\n{test.describe_state()}")
            raise
        finally:
            (directory / "steps.txt").write_text("\n".join(test.steps) + "\n")
    return test


def main() -> int:
    """Run the test from the command line. Return 1 if there is a difference."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.sites", description=__doc__)
    parser.add_argument("--nodes", type=int, default=1, choices=(1, 3))
    parser.add_argument("--control-plane", choices=("raft", "etcd"), default="raft")
    parser.add_argument("--steps", type=int, default=2_000)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 30))
    parser.add_argument("--keep-going", action="store_true", help="continue after a difference")
    parser.add_argument("--directory", type=Path, help="a new directory for the logs and all steps")
    options, started_s = parser.parse_args(), time.monotonic()
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="lifecycle-") as temporary:
        test = run(
            (options.directory or Path(temporary)).absolute(),
            nodes=options.nodes,
            steps=options.steps,
            seed=options.seed,
            keeps_going=options.keep_going,
            control_plane=options.control_plane,
        )
    print(", ".join(f"{name}: {count}" for name, count in sorted(test.counts.items())))
    elapsed_s = time.monotonic() - started_s
    print(f"{len(test.steps)} steps in {elapsed_s:.0f} s, {len(test.differences)} differences")
    return int(bool(test.differences))


if __name__ == "__main__":
    sys.exit(main())

"""Drives one release of the Helm chart in the cluster of with_cluster.sh, with helm and kubectl."""

from __future__ import annotations

import base64
import contextlib
import http.client
import io
import itertools
import json
import subprocess
import threading
import time
from collections import Counter
from typing import TYPE_CHECKING, Any

from PIL import Image

from neuro.util.units import Address
from tests.support.node_process import request
from tests.support.recording_origin import RecordedRequest, RecordingOrigin
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

CHART = ROOT / "packaging" / "helm"
NAME = "neurocache"
NODE_IP = "10.200.0.1"
DEADLINE_S = 600
HOST = {"Host": "example.org"}


def run(*command: object, stdin: str = "") -> str:
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(
        list(map(str, command)), input=stdin, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def wait_until(is_true: Callable[[], object], what: str) -> None:
    """Poll slowly and for long, because a check starts kubectl and a step can start pods."""
    deadline_s = time.monotonic() + DEADLINE_S
    while not is_true():
        assert time.monotonic() < deadline_s, f"not within {DEADLINE_S} s: {what}"
        time.sleep(2)


class Release:
    """The release `neurocache` in its own namespace. `values` are those of the last upgrade."""

    def __init__(self, namespace: str, origin: RecordingOrigin) -> None:
        self.version = 0
        origin.default = self._respond
        self.namespace, self.origin = namespace, origin
        self.values: dict[str, Any] = {
            "image": {"repository": "neurocache", "pullPolicy": "Never"},
            "origin": origin.url,
            "cacheSize": "32MiB",
            "resources": {"requests": {"cpu": "10m", "memory": "100Mi"}},
        }
        self._paths = (f"/{namespace}/{number}" for number in itertools.count())

    def _respond(self, request: RecordedRequest) -> None:
        """Serve the current `version` from the origin, or an image at `*.png`."""
        body, headers = b"%d" % self.version, [b"Cache-Control: max-age=86400"]
        if request.target.endswith(b".png"):
            file = io.BytesIO()
            Image.effect_noise((256, 256), 64).save(file, "PNG")
            body = file.getvalue()
            headers.append(b"Content-Type: image/png")
        request.respond(body, *headers)

    def kubectl(self, *args: object, stdin: str = "") -> str:
        """Run kubectl in the release's namespace."""
        return run("kubectl", "--namespace", self.namespace, *args, stdin=stdin)

    def get(self, *args: str) -> Any:
        """Return the JSON of `kubectl get`."""
        return json.loads(self.kubectl("get", *args, "--output=json"))

    def ctl(self, *args: str) -> str:
        """Run `neurocache ctl` in the first pod."""
        return self.kubectl("exec", f"{NAME}-0", "--", "neurocache", "ctl", *args)

    def upgrade(self, *flags: str, **changes: Any) -> None:
        """Install or upgrade the release, and wait for its pods."""
        values = self.values | changes
        options = ("--namespace", self.namespace, "--values=-", f"--timeout={DEADLINE_S}s", *flags)
        run("helm", "upgrade", "--install", NAME, CHART, *options, stdin=json.dumps(values))
        self.values = values
        self.wait_for_pods()

    def scale(self, replicas: int) -> None:
        """Change the number of pods without Helm, and wait for them."""
        self.kubectl("scale", "statefulset", NAME, f"--replicas={replicas}")
        self.wait_for_pods()

    def wait_for_pods(self) -> None:
        """Wait until exactly the wanted pods exist, and all are ready and current."""

        def is_settled() -> bool:
            found = self.get("statefulset", NAME)
            status, pods = found["status"], self.list_pods()
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and len(pods) == status.get("updatedReplicas", 0) == found["spec"]["replicas"]
                and all(map(_is_ready, pods))
            )

        wait_until(is_settled, "all pods are ready")

    def list_pods(self) -> list[Any]:
        """Return the pods of the StatefulSet, ordered by name."""
        return list(self.get("pods", f"--selector=app.kubernetes.io/name={NAME}")["items"])

    def list_addresses(self, port: int = 8080) -> list[Address]:
        """Return the address of a port on every pod."""
        return [Address(pod["status"]["podIP"], port) for pod in self.list_pods()]

    def fetch_from_all(self, path: str) -> set[int]:
        """Request a path from every pod, and return the origin's versions that they serve."""
        return {int(request(pod, "GET", path, None, HOST)[2]) for pod in self.list_addresses()}

    def cache_new_path(self) -> str:
        """Return a new path after every pod has served it from its own cache."""
        path = next(self._paths)
        for pod in self.list_addresses():

            def is_hit(pod: Address = pod) -> bool:
                statuses = (request(pod, "GET", path, None, HOST)[1] for _ in range(3))
                return any("; hit" in headers["cache-status"] for headers in statuses)

            wait_until(is_hit, f"a hit on {pod}")
        return path

    def read_secret(self, key: str) -> str:
        """Return a value of the release's Secret."""
        secret = self.get("secret", self.values.get("existingSecret", NAME))
        return base64.b64decode(secret["data"][key]).decode()

    def purge(self, path: str) -> dict[str, list[int]]:
        """Change the origin's content, send one purge to the Service, and return its `nodes`."""
        self.version += 1
        headers = HOST | {"Authorization": f"Bearer {self.read_secret('purge-token')}"}
        status, _, body = request(self._find_service(), "PURGE", path, None, headers)
        assert status == 200, body
        return dict(json.loads(body)["nodes"])

    @contextlib.contextmanager
    def under_load(self) -> Iterator[None]:
        """Send hits and misses to the Service meanwhile, and fail unless all get status 200."""
        service, results, is_done = self._find_service(), Counter[object](), threading.Event()
        paths = itertools.cycle([*["/popular"] * 4, ""])
        latencies_s: list[float] = []

        def send_requests() -> None:
            while not is_done.wait(0.05):
                path = next(paths) or f"/miss/{time.time_ns()}"
                started_s = time.monotonic()
                try:
                    results[request(service, "GET", path, None, HOST)[0]] += 1
                except (OSError, http.client.HTTPException) as error:
                    results[f"{time.strftime('%X')} {error!r}"] += 1
                latencies_s.append(time.monotonic() - started_s)

        client = threading.Thread(target=send_requests)
        client.start()
        try:
            yield
        finally:
            is_done.set()
            client.join()
        print(f"responses by status: {dict(results)}, slowest: {max(latencies_s):.2f} s")
        assert set(results) == {200}

    def _find_service(self) -> Address:
        return Address(self.get("service", NAME)["spec"]["clusterIP"], 80)


def _is_ready(pod: Any) -> bool:
    containers = pod["status"].get("containerStatuses", [{"ready": False}])
    return "deletionTimestamp" not in pod["metadata"] and containers[0]["ready"]

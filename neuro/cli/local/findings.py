"""What `neurocache doctor` looks at on this machine: a function for each subject.

Owns the questions and, for each answer that is not fine, the way out. Never changes anything: the
file that measures the disk is the only one that is written, and goes at once.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import socket
import stat
import tempfile
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, Literal, NamedTuple
from urllib.parse import urlsplit

from neuro.cli.admin_client import fetch
from neuro.cli.local.delegation import PORT, find_changes, is_answering, read_resolvers
from neuro.cli.local.words import ANSWER_MS
from neuro.config import sizes
from neuro.errors import AdminError, ConfigError, StartError
from neuro.open_files import BESIDE_CLIENTS
from neuro.server.dns.neighbours import is_own
from neuro.units import format_size_rounded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from neuro.config import Config

Level = Literal["ok", "warn", "fail"]

SYNC_COUNT: Final = 5
SYNC_MS_MAX: Final = 50
"""A member's heartbeat waits for the disk: slower ones cost elections under load."""
SILENT_S_MAX: Final = 10
"""As on the dashboard."""
_MS_PER_S: Final = 1_000
_REMEDIES: Final = {
    "store_no_leader": "start the members that are missing, or see in the log why they do not "
    "reach each other; where a majority is lost for good: docs/guides/cluster/cluster-operations.md",
    "store_starting": "wait: it gets from the leader what it has missed",
    "config_missing": "wait for the group; `neurocache ctl config history` says what is wrong",
    "config_behind": "mend what `neurocache ctl config history` names, then reload or push",
    "purges_replaying": "wait: it carries out what was purged while it was down",
    "warming": "wait: it copies from the other nodes what is asked for most",
    "etcd_unreachable": "start etcd; `neurocache ctl status` names what is wrong with it",
    "store_corrupt": "docs/guides/cluster/cluster-operations.md, `A member is damaged`",
    "store_ended": "the Raft member has failed, so this node misses purges: find `raft member "
    "failed` in the log, fix the cause, and restart the node",
    "store_removed": "stop it; it may join again with `--join`, an empty data directory and an id "
    "that was never used",
    "draining": "wait: it is being stopped",
    "purges_failing": "make room on the disk of the data directory",
}


class Finding(NamedTuple):
    """One line: how it is, of what, in which words; and what mends it."""

    level: Level
    subject: str
    text: str
    fix: str = ""


def examine(config: Config) -> Iterator[Finding]:
    """All subjects in turn. One that fails in a way nobody foresaw is a finding as well."""
    state = find_node(config)
    yield state
    looks: list[Callable[[Config], Iterator[Finding]]] = [
        *(look_at_data, look_at_cache, look_at_files, look_at_disk, look_at_origins),
        *(look_at_certificates, look_at_https, look_at_members, look_at_zone),
    ]
    if state.text.startswith("none"):
        looks.insert(0, look_at_ports)
    for look in looks:
        try:
            yield from look(config)
        except OSError as error:
            subject = look.__name__.removeprefix("look_at_")
            yield Finding("fail", subject, f"{error.filename or ''} {error.strerror}".strip())


def find_node(config: Config) -> Finding:
    """Whether the node runs, and says that it is ready."""
    address = config.admin.bind
    try:
        _, body = fetch(address, "/readyz", timeout_ms=ANSWER_MS)
        document = json.loads(body)
        reasons = [str(reason) for reason in document["reasons"]]
        warnings = [str(warning) for warning in document.get("warnings", ())]
    except AdminError:
        return Finding("ok", "node", f"none answers at {address}")
    except (ValueError, KeyError, TypeError):
        return Finding(
            "fail",
            "node",
            f"another program answers at {address}",
            "stop it, or choose another address with `--admin HOST:PORT`",
        )
    if not reasons and not warnings:
        return Finding("ok", "node", f"ready at {address}")
    fix = "; ".join(_REMEDIES[word] for word in reasons or warnings if word in _REMEDIES)
    if reasons:
        return Finding("fail", "node", f"not ready: {', '.join(reasons)}", fix)
    text = f"ready at {address}, but {', '.join(warnings)}"
    # A failed Raft member does not recover without an operator.
    return Finding("fail" if "store_ended" in warnings else "warn", "node", text, fix)


def look_at_ports(config: Config) -> Iterator[Finding]:
    """Whether the node could listen where it is to."""
    from neuro.server.resources import probe_address  # noqa: PLC0415  (loads the server's part)

    cluster = config.cluster
    for address, option in (
        (config.edge.bind, "--edge"),
        (config.admin.bind, "--admin"),
        (cluster.client_bind, "--client-bind"),
        (cluster.raft_bind, "--raft-bind"),
    ):
        try:
            probe_address(address, option)
        except StartError as error:
            yield Finding("fail", f"port {address.port}", error.message, error.hint)
        else:
            yield Finding("ok", f"port {address.port}", f"free, for `{option}`")


def look_at_data(config: Config) -> Iterator[Finding]:
    """Owner, mode and room of the data directory."""
    data = config.node.data_dir
    existing = next(path for path in (data, *data.parents) if path.exists())
    if not os.access(existing, os.W_OK | os.X_OK):
        fix = "run this as the user that runs the node, or name another one with `--data`"
        yield Finding("fail", "data", f"{existing} is not writable for this user", fix)
        return
    if data.exists() and data.stat().st_mode & 0o077:
        text = f"{data} can be read by other users"
        is_shared = data.stat().st_uid != os.geteuid() or data.stat().st_mode & stat.S_ISVTX
        own = f"give the node a folder of its own: `--data {data / 'neurocache'}`"
        yield Finding("warn", "data", text, own if is_shared else f"chmod 700 {data}")
    free, wanted = _measure_room(config)
    shown = f"{format_size_rounded(free)} free at {existing}"
    if free < wanted:
        fix = "make room, or take less with `--cache-size`"
        text = f"{shown}, the cache takes another {format_size_rounded(wanted)}"
        yield Finding("fail", "data", text, fix)
    else:
        yield Finding("ok", "data", shown)


def _measure_room(config: Config) -> tuple[int, int]:
    """What is free on the disk, and how much of that the cache is yet to take."""
    arena = config.node.data_dir.absolute() / sizes.ARENA_FILE_NAME
    held = arena.stat().st_blocks * 512 if arena.exists() else 0
    free = shutil.disk_usage(next(path for path in arena.parents if path.exists())).free
    return free, max(0, config.node.cache_size_bytes - held)


def look_at_cache(config: Config) -> Iterator[Finding]:
    """What is memory and what is disk, and whether they do. A node that runs is asked: it has read
    from the disk, and its control group may be another than ours."""
    try:
        _, body = fetch(config.admin.bind, "/api/v1/status", timeout_ms=ANSWER_MS)
        slab = json.loads(body)["slab"]
        text = sizes.describe_sizes(slab["arena_bytes"], slab["memory_bytes_max"])
        if slab["disk_read_mean_s"] is not None:
            text += f"; a read takes {slab['disk_read_mean_s'] * _MS_PER_S:.1f} ms"
        troubles = [sizes.Trouble(one["code"], one["text"], one["fix"]) for one in slab["warnings"]]
    except (AdminError, ValueError, KeyError, TypeError):
        size, asked = config.node.cache_size_bytes, config.node.memory_bytes
        memory = sizes.choose_memory_bytes(size, asked, sizes.find_machine_bytes())
        text = sizes.describe_sizes(size, memory)
        troubles = [*sizes.judge_sizes(config.node.data_dir, size, asked, memory)]
        free, wanted = _measure_room(config)
        if free >= wanted:  # else `look_at_data` has said it
            troubles += sizes.judge_room(free - wanted)
    yield Finding("ok", "cache", text)
    for trouble in troubles:
        yield Finding("warn", trouble.word.partition("_")[0], trouble.text, trouble.fix)


def look_at_files(config: Config) -> Iterator[Finding]:
    """Whether as many connections may be open as are configured."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    edge = config.edge
    wanted = edge.connections_max + edge.tunnels_max + BESIDE_CLIENTS
    if resource.RLIM_INFINITY != hard < wanted:
        text = f"{hard} may be open, {edge.connections_max} connections want {wanted}"
        fix = f"`LimitNOFILE={wanted}` in the unit, or `ulimit -Hn {wanted}` as root"
        yield Finding("warn", "open files", text, fix)
    else:
        yield Finding("ok", "open files", "enough for all connections")


def look_at_disk(config: Config) -> Iterator[Finding]:
    """How long the disk takes to make a write of the store durable."""
    data = config.node.data_dir
    existing = next(path for path in (data, *data.parents) if path.exists())
    if not os.access(existing, os.W_OK):
        return
    times_ms = []
    with tempfile.TemporaryFile(dir=existing) as file:
        for _ in range(SYNC_COUNT):
            started_s = time.perf_counter()
            os.write(file.fileno(), bytes(4_096))
            os.fdatasync(file.fileno())
            times_ms.append((time.perf_counter() - started_s) * _MS_PER_S)
    median_ms = sorted(times_ms)[SYNC_COUNT // 2]
    text = f"a durable write takes {median_ms:.1f} ms"
    if median_ms > SYNC_MS_MAX:
        yield Finding("warn", "disk", text, "put `--data` on a faster disk, an SSD of its own")
    else:
        yield Finding("ok", "disk", text)


def look_at_origins(config: Config) -> Iterator[Finding]:
    """Whether each origin takes connections."""
    urls = dict.fromkeys(entry.url for site in config.sites for entry in site.origins)
    if not urls:
        fix = "--origin http://127.0.0.1:9000"
        yield Finding("warn", "origin", "none is set: only the object API answers", fix)
    for url in urls:
        path = url.removeprefix("unix:")
        fix = f"start it, or look for a firewall: curl -I {url}"
        try:
            if path == url:
                parts = urlsplit(url)
                port = parts.port or (443 if parts.scheme == "https" else 80)
                socket.create_connection((parts.hostname, port), ANSWER_MS / _MS_PER_S).close()
            else:
                fix = f"start it, and let the node's user write to its socket: ls -l {path}"
                with socket.socket(socket.AF_UNIX) as local:
                    local.settimeout(ANSWER_MS / _MS_PER_S)
                    local.connect(path)
        except OSError as error:
            yield Finding("fail", "origin", f"{url}: {error.strerror or error}", fix)
        else:
            yield Finding("ok", "origin", f"{url} takes connections")


def look_at_certificates(config: Config) -> Iterator[Finding]:
    """How long the certificates of members are valid."""
    own, authority = config.cluster.tls_certificate_file, config.cluster.tls_ca_file
    if own is None or authority is None:
        return
    from neuro.cluster.trust.renewal import find_lives, is_ending  # noqa: PLC0415  (only groups need it)

    lives, now = find_lives([own, authority]), datetime.now(UTC)
    if own not in lives:
        yield Finding("fail", "certificate", f"{own} holds none", "neurocache ctl ca issue")
    for file, (begin, end) in lives.items():
        text = f"{file} is valid for {(end - now).days} more days"
        if not is_ending(begin, end, now):
            yield Finding("ok", "certificate", text)
            continue
        fix = "neurocache ctl ca renew ./ca, then copy the file here"
        if end < now:
            yield Finding("fail", "certificate", f"{file} has expired", fix)
        else:
            yield Finding("warn", "certificate", text, fix)


def look_at_members(config: Config) -> Iterator[Finding]:
    """Whether the members of the group are there, and can all use the same; nothing while no node
    runs here. The leader alone knows who is silent."""
    try:
        _, body = fetch(config.admin.bind, "/api/v1/status", timeout_ms=ANSWER_MS)
        members = json.loads(body)["store"]["members"]
        versions = {int(member["node"]): int(member["version"]) for member in members}
        silent = {int(member["node"]): float(member["silent_s"] or 0) for member in members}
    except (AdminError, ValueError, KeyError, TypeError):
        return
    for node, silent_s in silent.items():
        if silent_s > SILENT_S_MAX:
            text = f"node {node} has been silent for {silent_s:.0f} s"
            yield Finding("warn", "members", text, "start it, or `neurocache ctl members remove`")
    old = [str(node) for node, version in versions.items() if 0 < version < max(versions.values())]
    if old:
        text = f"node {', '.join(old)} runs an older build, so the group does without what is new"
        yield Finding("warn", "builds", text, "install there what the other nodes have")
    elif len(versions) > 1:
        yield Finding("ok", "builds", "all members can use the same")


def look_at_zone(config: Config) -> Iterator[Finding]:
    """Whether the node answers for the zone, and the parent zone leads to the group alone."""
    try:
        dns = json.loads(fetch(config.admin.bind, "/api/v1/status", timeout_ms=ANSWER_MS)[1])["dns"]
        zone, nodes = dns["zone"], dns["nodes"]
    except (AdminError, ValueError, KeyError, TypeError):
        return
    if dns["error"]:
        yield Finding("fail", "zone", dns["error"])
    own = [node["addresses"][0] for node in nodes if node["node"] == config.node.id]
    for node in nodes:
        if node["state"] == "unreached":
            text = f"other nodes cannot connect to node {node['node']} at {node['addresses'][0]}"
            fix = "open its port for clients, or give it the right address in `dns.addresses`"
            yield Finding("fail", "zone", text, fix)
        host = node["addresses"][0]
        if node["is_server"] and node["state"] != "silent" and not is_answering((host, PORT), zone):
            yield describe_silence(node["name"], host, own)
    regions = {node["region"] or "none" for node in nodes}
    tables = (*config.zone.networks, *config.zone.countries, *config.zone.continents)
    for region in sorted({region for _, region in tables} - regions):
        fix = f"those of the nodes are {', '.join(sorted(regions))}"
        yield Finding(
            "warn", "zone", f"`[zone]` names the region `{region}`, where no node is", fix
        )
    try:
        changes = find_changes(dns, read_resolvers()) if nodes else None
    except OSError as error:
        text = f"the delegation of {zone} cannot be checked: {error}"
        yield Finding("warn", "zone", text, f"dig +trace NS {zone}")
        return
    for is_danger, text, fix in changes or ():
        yield Finding("fail" if is_danger else "warn", "zone", text, fix)
    if changes == []:
        yield Finding("ok", "zone", f"{zone} is delegated to the nodes of the group")


def describe_silence(name: str, host: str, own: Sequence[str]) -> Finding:
    """Of a name server that does not answer; `own` is where the world finds this machine."""
    text, fix = f"{name} does not answer this machine at {host}", f"port {PORT}, UDP and TCP"
    if host not in own or ":" in host or is_own(host):  # IPv6 is not translated
        return Finding("warn", "zone", text, f"open {fix}, there")
    text += ": that is its router's address, and many routers lead nothing back inside"
    fix = f"ask from elsewhere, `dig @{host} {name}`; only if that fails, forward {fix}"
    return Finding("warn", "zone", text, fix)


def look_at_https(config: Config) -> Iterator[Finding]:
    """Whether clients get a certificate that they accept."""
    source = config.https.certificates
    if source == "acme":
        yield from _ask_for_certificates(config)
    if isinstance(source, str):
        return
    from neuro.cluster.trust.renewal import is_ending  # noqa: PLC0415  (as above)
    from neuro.server.https.pem import read_certificates  # noqa: PLC0415  (as above)

    try:
        certificates = read_certificates(source)
    except ConfigError as error:
        for fault in error.faults:
            yield Finding("fail", "https", fault)
        return
    now = datetime.now(UTC)
    for certificate in certificates:
        days = int(certificate.days_left(now) // 1)
        text = f"the certificate of {certificate.title} is valid for {days} more days"
        for remark in certificate.remarks:
            yield Finding("fail" if days < 0 else "warn", "https", remark)
        if not is_ending(certificate.not_before, certificate.not_after, now):
            yield Finding("ok", "https", text)
        elif days >= 0:
            yield Finding("warn", "https", text, "renew it: the node sees the new file by itself")


def _ask_for_certificates(config: Config) -> Iterator[Finding]:
    """What the ACME server said, as the running node knows it."""
    try:
        _, body = fetch(config.admin.bind, "/api/v1/status", timeout_ms=ANSWER_MS)
        names = json.loads(body)["https"]["acme"] or ()
    except (AdminError, ValueError, KeyError, TypeError):
        return
    for name in names:
        if name["has_certificate"] and not name["failures"]:
            yield Finding("ok", "https", f"{name['name']} has its certificate")
        else:
            level: Level = "warn" if name["has_certificate"] else "fail"
            reason = name["reason"] or "the first answer is awaited"
            text = f"no new certificate for {name['name']}: {reason}"
            yield Finding(level, "https", text, f"next try: {name['next_try_at'] or 'now'}")

"""The checks of `neurocache doctor`, one function per subject.

Every problem is reported with a suggested fix. The checks change nothing on the host; the only file
that they write is a temporary one for measuring disk latency.
"""

from __future__ import annotations

import contextlib
import json
import os
import resource
import shlex
import socket
import stat
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple
from urllib.parse import urlsplit

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import TOKEN_FILE_VARIABLE, connect_local_node, fetch
from neuro.cli.local.config_loading import TIMEOUT_MS
from neuro.config import cache_sizing
from neuro.config.directories import collect_directories, restrict_socket
from neuro.config.sites.bucket import read_credentials
from neuro.config.sites.site_value_types import DASHBOARD
from neuro.config.value_types import directory_of
from neuro.errors import (
    AdminError,
    AdminRejected,
    AdminTimeout,
    AdminUnreachable,
    ConfigError,
    StartError,
)
from neuro.server.reports.alerts import check_supervisor
from neuro.server.reports.health import describe_member
from neuro.util import file_status
from neuro.util.fd_limits import count_wanted_fds
from neuro.util.listener import is_local_address
from neuro.util.units import format_age, format_count, format_size_rounded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from neuro.cli.node_status import Status
    from neuro.config import Config
    from neuro.config.sites.schema import SiteConfig
    from neuro.features.advice.status import SiteAdvice, SiteTest

Level = Literal["info", "ok", "warn", "fail"]

CACHING: Final = "caching"
SYNC_COUNT: Final = 5
SYNC_MS_MAX: Final = 50
"""Raft heartbeats wait for the disk, so a slower disk causes elections under load."""
_PERMIT_FIX: Final = "edit the node's file, or pass it with `--config`"
_MS_PER_S: Final = 1_000
_FIXES: Final = {
    "store_no_leader": "start the members that are down, or check the log for connection errors; "
    "if quorum is permanently lost, see `neurocache ctl cluster force-new --help`",
    "engine_stalled": "wait until the supervisor has replaced the worker, then report a bug",
    "store_starting": "wait until the node has caught up with the leader",
    "unregistered": "check that this node reaches etcd or the Raft leader",
    "config_missing": "wait for the cluster configuration; `neurocache ctl config history` shows "
    "any errors",
    "config_file_not_applied": "`neurocache ctl config reload` prints the cause and the fix",
    "site_down": "`neurocache ctl status` names the site, the cause and the fix",
    "site_at_risk": "`neurocache ctl status` names the site, the cause and the fix",
    "config_behind": "fix the error that `neurocache ctl config history` shows, then reload or "
    "push the configuration",
    "public_url_unusable": "give the node a certificate for the host of `sharing.public_url`, or "
    "remove that setting; `neurocache ctl status` shows the cause",
    "system_table_full": "the log event `system table quota reached` names the entries; for "
    "certificates, remove unused host names",
    "log_rewound": "start the nodes that are down, because they may have newer state, and check "
    "`neurocache ctl config history`; the warning ends after an hour, or with a restart",
    "uploads_moved": "remove or rebuild this node, or run `neurocache ctl drain --undo`",
    "uploads_underreplicated": "start the nodes that are down, or wait until the others have "
    "restored the copies; do not remove or rebuild a node before that",
    "purges_replaying": "wait until the node has applied the purges that it missed while down",
    "purges_lagging": "check this node's disk and its connection to the leader or etcd; until it "
    "receives purges again, it revalidates cached objects",
    "warming": "wait until the node has copied the most popular objects from its peers",
    "etcd_unreachable": "fix the error that `neurocache ctl status` shows for the control plane",
    "store_corrupt": "restart the corrupt member; if that does not help and all others are "
    "healthy, stop it, move `DATA/raft` away and start it again",
    "store_ended": "the Raft member has failed, so this node misses purges: find `raft member "
    "failed` in the log, fix the cause, and restart the node",
    "store_removed": "stop the node; to rejoin, start it with `--join`, an empty data directory "
    "and an ID that has never been used",
    "draining": "none needed: the node is draining before it stops",
    "purges_failing": "free up space on the disk that holds the data directory",
    "store_cannot_vote": "start all initial members of a new cluster; after a disk loss, wait "
    "until the node has caught up, and do not stop another voter before that",
    "etcd_read_only": "`neurocache ctl status` shows etcd's error; if etcd is over its quota, "
    "compact and defragment it, then run `etcdctl alarm disarm`",
    "no_origin": "start the origin, or check the route and the firewall between it and this host",
}
_MEMBER_FIXES: Final = {
    "down": "start the node; if it is gone permanently, run `neurocache ctl members replace` or "
    "`remove` (with etcd: `forget`)",
    "draining": "if it is not shutting down, run `neurocache ctl drain --undo` on that node",
    "lagging": "if this persists, run `neurocache doctor` on that node",
    "no_origin": "start the origin, or check the route and the firewall between it and that node",
    "unknown": "reconnect this node to the cluster, or run this command on another node",
}


class CheckResult(NamedTuple):
    """The result of one check, with a suggested fix if there is a problem."""

    level: Level
    subject: str
    text: str
    fix: str = ""


def run_checks(config: Config) -> Iterator[CheckResult]:
    """Run all checks. A check that raises `OSError` is reported as failed."""
    node = check_node(config)
    yield node or CheckResult("ok", "node", f"not running at {config.admin.bind}")
    checks: list[Callable[[Config], Iterator[CheckResult]]] = [
        check_access,
        *(check_data, check_cache, check_files, check_disk, check_origins, check_buckets),
        *(check_worker, check_certificates, check_https, check_members, check_zone),
        *(check_pages, check_caching),
    ]
    if node is None:
        checks.insert(0, check_ports)
    elif _is_disk_unwritable(config):
        checks.remove(check_disk)  # It would block or fail, and `check_cache` reports the cause.
    for check in checks:
        try:
            yield from check(config)
        except OSError as error:
            subject = check.__name__.removeprefix("check_")
            yield CheckResult("fail", subject, f"{error.filename or ''} {error.strerror}".strip())


def _fetch_status(config: Config) -> Status:
    return connect_local_node(config.admin.bind, TIMEOUT_MS).get(admin_endpoints.STATUS)


def check_access(config: Config) -> Iterator[CheckResult]:
    """Warn if the running node denies access to its status, which several checks need."""
    try:
        _fetch_status(config)
    except AdminRejected as error:
        text = f"cannot read the node's status, so some checks are skipped: {error.message}"
        fix = f"run this command as the node's user, or set {TOKEN_FILE_VARIABLE} to its token file"
        yield CheckResult("warn", "token", text, fix)
    except AdminError:
        return  # `check_node` reports it.


def check_worker(config: Config) -> Iterator[CheckResult]:
    """Check the running node for a recent crash or a failed restart."""
    with contextlib.suppress(AdminError, ValueError, KeyError, TypeError):
        for _, text, command in check_supervisor(_fetch_status(config)):
            yield CheckResult("warn", "worker", text, f"see the node's log, then run `{command}`")


def check_pages(config: Config) -> Iterator[CheckResult]:
    """Run the site test for the sites that serve pages, or have no recipe."""
    sites = [site for site in config.sites if site.origins and (site.has_checks or not site.recipe)]
    if not sites:
        return
    from neuro.cli.local.local_site_test import run_site_tests  # noqa: PLC0415  (slow import)

    tests = run_site_tests(config, sites)
    for site, test in zip(sites, tests, strict=False):
        yield from _describe_site_test(site, test)
    if len(tests) < len(sites):
        yield CheckResult("info", CACHING, f"only {len(tests)} of {len(sites)} sites were tested")


def _describe_site_test(site: SiteConfig, test: SiteTest) -> Iterator[CheckResult]:
    # The other checks need no feature.
    from neuro.features.advice.site_test_output import describe_finding, describe_result  # noqa: PLC0415

    text = f"site `{site.title}`: {describe_result(test)}"
    cached = [page for page in test["pages"] if page["is_cached"]]
    is_mostly_cached = 2 * len(cached) > len(test["pages"])
    if not test["pages"]:
        yield CheckResult("info", CACHING, text)
    elif test["recipe"] and not site.recipe:
        action = f'add `recipe = "{test["recipe"]}"` to the site\n{test["limits"]}'
        yield CheckResult("warn", CACHING, text, action)
    else:
        yield CheckResult("ok" if is_mostly_cached else "warn", CACHING, text)
    if requirement := test["requirement"]:
        text = f"site `{site.title}`: {requirement['text']}"
        yield CheckResult("warn", CACHING, text, "\n".join(requirement["lines"]))
    if adoption := test["adoption"]:
        hosts, url = json.dumps(adoption["hosts"]), json.dumps(adoption["public_url"])
        text = f"site `{site.title}`: {adoption['text']}"
        yield CheckResult("info", CACHING, text, f"set `hosts = {hosts}` and `public_url = {url}`")
    for finding in test["findings"]:
        is_minor = is_mostly_cached or not test["pages"]
        is_expected = is_minor and finding["cause"] != "shared" and not finding["fix"]
        fix = [finding["action"], *(finding["fix"]["lines"] if finding["fix"] else ())]
        text = f"site `{site.title}`: {describe_finding(finding)}"
        yield CheckResult("info" if is_expected else "warn", CACHING, text, "\n".join(fix))


def check_caching(config: Config) -> Iterator[CheckResult]:
    """Report the running node's caching advice."""
    try:
        report = connect_local_node(config.admin.bind, TIMEOUT_MS).get(admin_endpoints.ADVICE)
        for gap in report["gaps"]:
            text = f"the samples of node {gap['node']} are missing: {gap['error']}"
            yield CheckResult("info", CACHING, text)
        for warning in report["warnings"]:
            yield CheckResult("warn", CACHING, warning, "delete the name from that rule")
        yield from map(_describe_advice, report["advice"])
    except AdminUnreachable:
        return  # `run_checks` reports that the node is not running.
    except (AdminError, ValueError, KeyError, TypeError) as error:
        yield CheckResult("info", CACHING, f"cannot read the caching advice: {error}")


def _describe_advice(advice: SiteAdvice) -> CheckResult:
    cost = (
        f"Caching would have saved up to {advice['origin_s']:.2f} s of origin time in "
        f"{format_age(advice['period_s'])}."
    )
    text = [f"site `{advice['site']}`: {advice['text']}", advice["evidence"], cost]
    fix = [advice["action"]]
    if rule := advice["fix"]:
        fix += ["Confirm it on the dashboard, or add it to the site:", *rule["lines"]]
    return CheckResult("warn", CACHING, "\n".join(text), "\n".join(fix))


def read_last_backtrace(config: Config) -> str:
    """Return the backtrace of the running node's last crash, or an empty string."""
    with contextlib.suppress(AdminError, ValueError, KeyError, TypeError):
        if (state := _fetch_status(config)["supervisor"]) and (crash := state["last_crash"]):
            return "\n".join([*crash["backtrace"], ""])
    return ""


def _is_disk_unwritable(config: Config) -> bool:
    """Whether the running node reports that its file system is frozen or read-only."""
    try:
        status = _fetch_status(config)
        return bool(status["slab"]["disk_frozen"] or status["slab"]["disk_read_only"])
    except AdminError, ValueError, KeyError, TypeError:
        return False


def check_node(config: Config) -> CheckResult | None:
    """Check the readiness of the node. Return None if nothing listens at its admin address."""
    address = config.admin.bind
    try:
        _, body = fetch(address, admin_endpoints.READINESS.path, timeout_ms=TIMEOUT_MS)
        document = json.loads(body)
        reasons = [str(reason) for reason in document["reasons"]]
        warnings = [str(warning) for warning in document.get("warnings", ())]
    except AdminTimeout:
        # The supervisor keeps the port open, so a connection succeeds even without a worker.
        fix = "if the node is running, its log shows why the worker is frozen or cannot start"
        return CheckResult("fail", "node", f"no response at {address}", fix)
    except AdminError:
        return None
    except ValueError, KeyError, TypeError:
        return CheckResult(
            "fail",
            "node",
            f"another program is listening on {address}",
            "stop that program, or choose another address with `--admin HOST:PORT`",
        )
    if not reasons and not warnings:
        return CheckResult("ok", "node", f"ready at {address}")
    fix = "; ".join(_FIXES[code] for code in reasons or warnings if code in _FIXES)
    if reasons:
        return CheckResult("fail", "node", f"not ready: {', '.join(reasons)}", fix)
    text = f"ready at {address}, with warnings: {', '.join(warnings)}"
    # A failed Raft member does not recover without an operator.
    return CheckResult(
        "fail" if {"store_ended", "site_down"} & {*warnings} else "warn", "node", text, fix
    )


def check_ports(config: Config) -> Iterator[CheckResult]:
    """Check that the node could bind its listening addresses."""
    from neuro.server.startup_resources import probe_address  # noqa: PLC0415  (slow import)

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
            yield CheckResult("fail", f"port {address.port}", error.message, error.hint)
        else:
            yield CheckResult("ok", f"port {address.port}", f"available for `{option}`")


def check_data(config: Config) -> Iterator[CheckResult]:
    """Check the owner, permissions and free space of the data directory."""
    data = config.node.data_dir
    existing = next(path for path in (data, *data.parents) if file_status.exists(path))
    if os.statvfs(existing).f_flag & os.ST_RDONLY:
        fix = "repair the file system and mount it read-write, or choose another with `--data`"
        yield CheckResult("fail", "data", f"{existing} is on a read-only file system", fix)
        return
    if not os.access(existing, os.W_OK | os.X_OK):
        fix = "run this command as the node's user, or choose another directory with `--data`"
        yield CheckResult("fail", "data", f"{existing} is not writable by this user", fix)
        return
    if file_status.exists(data) and data.stat().st_mode & 0o077:
        text = f"{data} is accessible to other users"
        is_shared = data.stat().st_uid != os.geteuid() or data.stat().st_mode & stat.S_ISVTX
        own = f"use a dedicated directory: `--data {data / 'neurocache'}`"
        yield CheckResult("warn", "data", text, own if is_shared else f"chmod 700 {data}")
    free, wanted = _measure_space(config)
    shown = f"{format_size_rounded(free)} free at {existing}"
    if free < wanted:
        fix = "free up disk space, or lower `--cache-size`"
        text = f"{shown}, but the cache needs another {format_size_rounded(wanted)}"
        yield CheckResult("fail", "data", text, fix)
    else:
        yield CheckResult("ok", "data", shown)


def _measure_space(config: Config) -> tuple[int, int]:
    """Return the free bytes on the disk and the bytes that the cache has yet to allocate."""
    arena = config.node.data_dir.absolute() / cache_sizing.ARENA_FILE_NAME
    held = arena.stat().st_blocks * 512 if file_status.exists(arena) else 0
    free = cache_sizing.read_free_bytes(config.node.data_dir)
    return free, max(0, config.node.cache_size_bytes - held)


def check_cache(config: Config) -> Iterator[CheckResult]:
    """Check the disk and memory sizes of the cache.

    A running node is the better source: it has measured disk reads, and it may be in another cgroup
    than this process.
    """
    try:
        slab = _fetch_status(config)["slab"]
        text = cache_sizing.describe_sizes(slab["arena_bytes"], slab["memory_bytes_max"])
        if slab["disk_read_mean_s"] is not None:
            text += f"; mean disk read latency {slab['disk_read_mean_s'] * _MS_PER_S:.1f} ms"
        warnings = [
            cache_sizing.CapacityWarning(one["code"], one["text"], one["fix"])
            for one in slab["warnings"]
        ]
    except AdminError, ValueError, KeyError, TypeError:
        size, requested = config.node.cache_size_bytes, config.node.memory_bytes
        memory = cache_sizing.choose_memory_bytes(
            size, requested, cache_sizing.read_memory_limit_bytes()
        )
        text = cache_sizing.describe_sizes(size, memory)
        warnings = [*cache_sizing.check_memory_size(config.node.data_dir, size, requested, memory)]
        free, wanted = _measure_space(config)
        if free >= wanted:  # Otherwise `check_data` has reported it.
            warnings += cache_sizing.check_free_space(free - wanted)
    yield CheckResult("ok", "cache", text)
    for warning in warnings:
        yield CheckResult("warn", warning.code.partition("_")[0], warning.text, warning.fix)


def check_files(config: Config) -> Iterator[CheckResult]:
    """Check that the open file limit allows the configured number of connections."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    edge = config.edge
    wanted = count_wanted_fds(
        clients=edge.connections_max,
        tunnels=edge.tunnels_max,
        origin_connections=config.origin.connections_max,
    )
    if resource.RLIM_INFINITY != hard < wanted:
        text = f"the limit is {hard}, but the client and origin connections need {wanted}"
        fix = (
            f"set `LimitNOFILE={wanted}` in the systemd unit, or run `ulimit -Hn {wanted}` as root"
        )
        yield CheckResult("warn", "open files", text, fix)
    else:
        yield CheckResult("ok", "open files", "the limit is sufficient for all connections")


def check_disk(config: Config) -> Iterator[CheckResult]:
    """Measure the fsync latency of the disk that holds the data directory."""
    data = config.node.data_dir
    existing = next(path for path in (data, *data.parents) if file_status.exists(path))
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
    text = f"median fsync latency {median_ms:.1f} ms"
    if median_ms > SYNC_MS_MAX:
        yield CheckResult(
            "warn", "disk", text, "move `--data` to a faster disk, such as a dedicated SSD"
        )
    else:
        yield CheckResult("ok", "disk", text)


def check_origins(config: Config) -> Iterator[CheckResult]:
    """Check that each origin accepts connections."""
    origin_sets = (each for site in config.sites for each in site.origin_sets)
    urls = dict.fromkeys(entry.url for each in origin_sets for entry in each.origins)
    urls.pop(DASHBOARD, None)  # It is the node itself.
    if not config.sites:
        fix = "set an origin, for example `--origin http://127.0.0.1:9000`"
        yield CheckResult(
            "warn", "origin", "no origin is configured, so only the object API is served", fix
        )
    yield from _check_directories(config)
    for url in (each for each in urls if directory_of(each) is None):
        served = restrict_socket(config, url)
        if served and (reason := served.find_error()):
            yield CheckResult("fail", "origin", f"{url}: {reason}", _PERMIT_FIX)
            continue
        path = served and served.path
        fix = f"start the origin or check the firewall, then test with: curl -I {url}"
        try:
            if path is None:
                parts = urlsplit(url)
                port = parts.port or (443 if parts.scheme == "https" else 80)
                socket.create_connection((parts.hostname, port), TIMEOUT_MS / _MS_PER_S).close()
            else:
                fix = f"start the origin and let the node's user write to its socket: ls -l {path}"
                with socket.socket(socket.AF_UNIX) as local:
                    local.settimeout(TIMEOUT_MS / _MS_PER_S)
                    local.connect(path)
        except OSError as error:
            yield CheckResult("fail", "origin", f"{url}: {error.strerror or error}", fix)
        else:
            yield CheckResult("ok", "origin", f"{url} accepts connections")


def _check_directories(config: Config) -> Iterator[CheckResult]:
    import asyncio  # noqa: PLC0415  (slow import)

    from neuro.edge.files.servers import probe_directory  # noqa: PLC0415  (slow import)

    for (url, fallback), directory in collect_directories(config).items():
        try:
            Path(directory.path).stat()  # A missing link has no target that could be permitted.
            if reason := directory.find_error():
                yield CheckResult("fail", "origin", f"{url}: {reason}", _PERMIT_FIX)
                continue
            asyncio.run(probe_directory(directory))
            Path(directory.path + fallback).stat()
        except OSError as error:
            path = shlex.quote(directory.path + fallback)
            fix = f"check that it exists and that the node's user can read it: namei -l {path}"
            yield CheckResult("fail", "origin", f"{url}: {error}", fix)
            continue
        if Path(directory.path).resolve().parts[1] in ("home", "root", "tmp"):
            text = f"{url} can be served, but not by the systemd service, which cannot see it"
            yield CheckResult("warn", "origin", text, "move the directory to /srv")
        else:
            yield CheckResult("ok", "origin", f"{url} can be served by a confined process")


def check_buckets(config: Config) -> Iterator[CheckResult]:
    """Check that each bucket accepts the credentials, the region and this host's time."""
    if not any(each.bucket.is_enabled for site in config.sites for each in site.origin_sets):
        return
    from neuro.cli.local.doctor_bucket import diagnose  # noqa: PLC0415  (slow import)
    from neuro.server.edge_settings import make_edge_settings  # noqa: PLC0415  (slow import)

    sites = make_edge_settings(config, "doctor").sites
    for origin in dict.fromkeys(each for site in sites for each in site.list_origins()):
        if (file := origin.bucket.credentials_file) is None:
            continue
        title = f"{origin.url.rstrip('/')}/{origin.bucket.name}"
        try:
            credentials = read_credentials(file)
        except ConfigError:
            continue  # This is reported as a fault of the site.
        if (problem := diagnose(origin, credentials)) is None:
            yield CheckResult("ok", "bucket", f"{title} accepts signed requests")
        else:
            yield CheckResult("fail", "bucket", f"{title}: {problem[0]}", problem[1])


def check_certificates(config: Config) -> Iterator[CheckResult]:
    """Check the expiry of the node's cluster certificate and of the cluster CA."""
    own, ca_file = config.cluster.tls_certificate_file, config.cluster.tls_ca_file
    if own is None or ca_file is None:
        return
    from neuro.cluster.pki.cert_renewal import is_expiring_soon, read_validity_periods  # noqa: PLC0415  (slow import)

    validity, now = read_validity_periods([own, ca_file]), datetime.now(UTC)
    if own not in validity:
        yield CheckResult(
            "fail",
            "certificate",
            f"{own} contains no certificate",
            "issue one with `neurocache ctl ca issue`",
        )
    for file, (begin, end) in validity.items():
        text = f"{file} expires in {format_count((end - now).days, 'day')}"
        if not is_expiring_soon(begin, end, now):
            yield CheckResult("ok", "certificate", text)
            continue
        fix = "run `neurocache ctl ca renew ./ca`, then copy the new certificate to this host"
        if end < now:
            yield CheckResult("fail", "certificate", f"{file} has expired", fix)
        else:
            yield CheckResult("warn", "certificate", text, fix)


def check_members(config: Config) -> Iterator[CheckResult]:
    """Check that all members are up and support the same features. Requires a running node."""
    try:
        status = _fetch_status(config)
        members = status.get("members", ())
        problems = [
            CheckResult("warn", "members", describe_member(each), _MEMBER_FIXES[each["state"]])
            for each in members
            if each["state"] != "up"
        ]
        builds = status["store"]["members"] if status["store"] else ()
        versions = {int(member["node"]): int(member["version"]) for member in builds}
    except AdminError, ValueError, KeyError, TypeError, AttributeError:
        return
    if len(members) > 1:
        up_count = sum(each["state"] not in ("down", "unknown") for each in members)
        text = f"{up_count} of {len(members)} members are up"
        yield CheckResult("warn" if problems else "ok", "members", text)
        yield from problems
    old = [str(node) for node, version in versions.items() if 0 < version < max(versions.values())]
    if old:
        text = f"node {', '.join(old)} runs an older build; newer cluster features are disabled"
        yield CheckResult(
            "warn", "builds", text, "upgrade it to the build that the other nodes run"
        )
    elif len(versions) > 1:
        yield CheckResult("ok", "builds", "all members support the same features")


def check_zone(config: Config) -> Iterator[CheckResult]:
    """Check that the nodes serve the DNS zone and that it is delegated to them only."""
    try:
        dns = _fetch_status(config)["dns"]
        if dns is None:
            return
        zone, nodes = dns["zone"], dns["nodes"]
    except AdminError, ValueError, KeyError, TypeError:
        return
    from neuro.cli.local import dns_delegation  # noqa: PLC0415  (dnspython is slow to import)

    if dns["error"]:
        yield CheckResult("fail", "zone", dns["error"])
    own = [node["addresses"][0] for node in nodes if node["node"] == config.node.id]
    for node in nodes:
        if node["state"] == "unreached":
            text = f"other nodes cannot connect to node {node['node']} at {node['addresses'][0]}"
            fix = "open the node's edge port in the firewall, or correct its `dns.addresses`"
            yield CheckResult("fail", "zone", text, fix)
        host = node["addresses"][0]
        if (
            node["is_server"]
            and node["state"] != "silent"
            and not dns_delegation.is_authoritative((host, dns_delegation.PORT), zone)
        ):
            yield report_unresponsive_server(node["name"], host, own)
    regions = {node["region"] or "none" for node in nodes}
    tables = (*config.zone.networks, *config.zone.countries, *config.zone.continents)
    for region in sorted({region for _, region in tables} - regions):
        fix = f"use one of the nodes' regions: {', '.join(sorted(regions))}"
        yield CheckResult(
            "warn", "zone", f"`[zone]` refers to region `{region}`, which has no nodes", fix
        )
    try:
        changes = (
            dns_delegation.find_changes(dns, dns_delegation.read_resolvers()) if nodes else None
        )
    except OSError as error:
        text = f"cannot check the delegation of {zone}: {error}"
        yield CheckResult("warn", "zone", text, f"check it manually with `dig +trace NS {zone}`")
        return
    for is_danger, text, fix in changes or ():
        yield CheckResult("fail" if is_danger else "warn", "zone", text, fix)
    if changes == []:
        yield CheckResult("ok", "zone", f"{zone} is delegated to the nodes of the cluster")


def report_unresponsive_server(name: str, host: str, own: Sequence[str]) -> CheckResult:
    """Report a name server that does not respond. `own` lists this host's public addresses."""
    text = f"name server {name} at {host} does not respond to queries from this host"
    ports = "port 53 (UDP and TCP)"
    if host not in own or ":" in host or is_local_address(host):  # IPv6 does not use NAT.
        return CheckResult("warn", "zone", text, f"open {ports} on that server")
    text += "; the address belongs to this host's router, which may not support hairpin NAT"
    fix = f"test from another network with `dig @{host} {name}`; if that fails, forward {ports}"
    return CheckResult("warn", "zone", text, fix)


def check_https(config: Config) -> Iterator[CheckResult]:
    """Check the certificates that clients receive."""
    source = config.https.certificates
    if source == "acme":
        yield from _check_acme(config)
    if isinstance(source, str):
        return
    from neuro.cluster.pki.cert_renewal import is_expiring_soon  # noqa: PLC0415  (slow import)
    from neuro.features.tls.pem import read_certificates  # noqa: PLC0415  (slow import)

    try:
        certificates = read_certificates(source)
    except ConfigError as error:
        for fault in error.faults:
            yield CheckResult("fail", "https", fault)
        return
    now = datetime.now(UTC)
    for certificate in certificates:
        days = int(certificate.days_left(now) // 1)
        text = f"the certificate for {certificate.title} expires in {format_count(days, 'day')}"
        for remark in certificate.remarks:
            yield CheckResult("fail" if days < 0 else "warn", "https", remark)
        if not is_expiring_soon(certificate.not_before, certificate.not_after, now):
            yield CheckResult("ok", "https", text)
        elif days >= 0:
            yield CheckResult(
                "warn", "https", text, "renew it; the node reloads the file automatically"
            )


def _check_acme(config: Config) -> Iterator[CheckResult]:
    """Report the state of the running node's ACME orders."""
    try:
        https = _fetch_status(config)["https"]
        names = (https["acme"] if https else None) or ()
    except AdminError, ValueError, KeyError, TypeError:
        return
    for name in names:
        if name["has_certificate"] and not name["failures"]:
            yield CheckResult("ok", "https", f"{name['name']} has a certificate")
        else:
            level: Level = "warn" if name["has_certificate"] else "fail"
            reason = name["reason"] or "waiting for the ACME server"
            text = f"no new certificate for {name['name']}: {reason}"
            yield CheckResult(
                level,
                "https",
                text,
                f"the node retries automatically; next attempt: {name['next_try_at'] or 'now'}",
            )

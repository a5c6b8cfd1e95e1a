"""Process that creates one DNS-01 challenge record, waits for it to propagate, and removes it.

It reads a `Job` as one line of JSON, and removes the record when its input ends, which includes a
crash of the node's worker. After each of the two steps it prints a line: empty, or with an error.

Source: RFC 8555 section 8.4. The hook's arguments are those of lego's `exec` provider.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import logging
import os
import re
import select
import signal
import socket
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.nameserver
import dns.query
import dns.rcode
import dns.resolver
from lexicon.config import ConfigResolver

from neuro.config.sections.acme_dns import PROVIDERS_PACKAGE

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

STEP_TIMEOUT_S: Final = 60
"""Limit for creating or removing the record, so that an order ends before its lock expires."""
_QUERY_TIMEOUT_S: Final = 3.0
_QUERY_ERRORS: Final = (OSError, EOFError, dns.exception.DNSException)
_POLL_S: Final = 1.0
_ALIASES_MAX: Final = 8
_OUTPUT_BYTES_MAX: Final = 500

Action = Literal["present", "cleanup"]
Server = tuple[str, int]


class Job(NamedTuple):
    """A TXT record, and the members of `AcmeDnsConfig`."""

    name: str
    value: str
    provider: str | None
    credentials_file: str | None
    hook: str | None
    name_servers: list[Server]
    propagation_timeout_ms: int


class _StepFailed(BaseException):
    """A failure with a message for the operator. Providers' `except Exception` must not hide it."""


class _StepTimedOut(_StepFailed):
    """The time for a step is used up, so nothing else may be tried."""


def main() -> int:
    """Run the job on standard input, and return the exit code."""
    job, attempts = Job(**json.loads(sys.stdin.readline())), list[tuple[Job, str]]()
    logging.disable()  # Providers log their requests, with credentials.
    signal.signal(signal.SIGALRM, _raise_timeout)
    with _run_step():
        job, servers = _create_record(job, attempts)
        signal.alarm(0)
        _wait_for_record(job, servers)
    sys.stdin.read()
    if attempts:
        with _run_step():
            _change_record(*attempts.pop(), "cleanup")
            for attempt in attempts:  # These have failed, but may have left a record.
                with contextlib.suppress(_StepFailed):
                    _change_record(*attempt, "cleanup")
    return 0


def _create_record(job: Job, attempts: list[tuple[Job, str]]) -> tuple[Job, list[Server]]:
    """Create the record under the first of its possible names that can be changed.

    Args:
        attempts: Receives the job and the zone of each attempt, for the cleanup.

    Returns:
        The job with that name, and the name servers on which the record must appear.
    """
    listed, errors = _resolve(job.name_servers), list[str]()
    if job.name_servers and not listed:
        raise _StepFailed("cannot resolve any host in `acme_dns.name_servers`")
    for name in _list_record_names(listed, job.name, errors):
        attempt = job._replace(name=name)
        with _collect_error(errors):
            servers = _select_servers(listed, name)
            resolver = _make_resolver(servers)
            zone = dns.resolver.zone_for_name(name, resolver=resolver).to_text(omit_final_dot=True)
            if not servers:
                servers = _resolve([(str(ns), 53) for ns in resolver.resolve(f"{zone}.", "NS")])
            attempts.append((attempt, zone))
            _change_record(attempt, zone, "present")
            return attempt, servers
    raise _StepFailed("; ".join(errors))


def _raise_timeout(*_: object) -> None:
    raise _StepTimedOut(f"the hook or the provider did not finish within {STEP_TIMEOUT_S} s")


@contextlib.contextmanager
def _collect_error(errors: list[str]) -> Iterator[None]:
    """Append the message of an expected failure, other than a timeout, instead of raising it."""
    try:
        yield
    except _StepTimedOut:
        raise
    except (_StepFailed, OSError) as error:
        errors.append(str(error))
    except dns.exception.DNSException as error:
        errors.append(f"cannot find the zone: {error}; check `acme_dns.name_servers`")


@contextlib.contextmanager
def _run_step() -> Iterator[None]:
    """Limit the duration of a step, and print its result."""
    reason = ""
    signal.alarm(STEP_TIMEOUT_S)
    try:
        with contextlib.redirect_stdout(None):
            yield
    except (_StepFailed, OSError) as error:
        reason = str(error)
    signal.alarm(0)
    with contextlib.suppress(BrokenPipeError):
        os.write(1, " ".join(reason.split()).encode("ascii", "replace") + b"\n")


def _resolve(servers: Sequence[Server]) -> list[Server]:
    """Return the IP addresses of the servers, except for those that cannot be resolved."""
    found = []
    for host, port in servers:
        with contextlib.suppress(socket.gaierror):
            rows = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
            found += [(str(row[4][0]), port) for row in rows]
    return found


def _query(server: Server, name: str, record_type: str) -> dns.message.Message:
    query = dns.message.make_query(name, record_type)
    return dns.query.udp_with_fallback(query, server[0], _QUERY_TIMEOUT_S, server[1])[0]


def _select_servers(listed: Sequence[Server], name: str) -> list[Server]:
    """Return the listed servers that may serve the zone of `name`. None does if it is elsewhere."""
    serving, silent = [], []
    for server in listed:
        try:
            response = _query(server, name, "CNAME")
        except _QUERY_ERRORS:
            silent.append(server)
            continue
        # A server that lacks the zone returns an error, or a referral, which has neither flag.
        is_answer = response.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN)
        if is_answer and response.flags & (dns.flags.AA | dns.flags.RA):
            serving.append(server)
    return serving + silent if serving or len(silent) == len(listed) else []


def _make_resolver(servers: Sequence[Server]) -> dns.resolver.Resolver:
    """Return a resolver that queries these addresses, or the host's resolver if there are none."""
    resolver = dns.resolver.Resolver(configure=not servers)
    if servers:
        resolver.nameservers = [dns.nameserver.Do53Nameserver(*each) for each in servers]
    return resolver


def _list_record_names(listed: Sequence[Server], name: str, errors: list[str]) -> Iterator[str]:
    """Yield the names under which the CA could find the record, the most likely one first.

    A CNAME delegates the challenge to its target. A wildcard CNAME is usually no delegation, and
    stops matching once the record exists. If a CNAME may be either, both names are yielded.
    """
    fallbacks = []
    with _collect_error(errors):
        for _ in range(_ALIASES_MAX):
            resolver = _make_resolver(_select_servers(listed, name))
            if (alias := _find_alias(resolver, name)) is None:
                yield name
                break
            if alias == _find_alias(resolver, f"*.{name.partition('.')[2]}"):
                # A wildcard does not match below a name that exists (RFC 4592 section 3.3.1).
                if alias == _find_alias(resolver, f"wildcard-test.{name}"):
                    yield name
                else:
                    fallbacks.append(name)
            if re.fullmatch(r"\w[\w.-]*", alias, re.ASCII) is None:  # It is passed to the hook.
                raise _StepFailed(f"the CNAME of `{name}` is not a valid host name")
            name = alias
        else:
            raise _StepFailed(f"more than {_ALIASES_MAX} CNAME records lead to `{name}`")
    yield from fallbacks


def _find_alias(resolver: dns.resolver.Resolver, name: str) -> str | None:
    try:
        return str(resolver.resolve(name, "CNAME")[0])
    except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
        return None


def _change_record(job: Job, zone: str, action: Action) -> None:
    if job.hook is not None:
        _run_hook([str(Path(job.hook).absolute()), action, job.name, job.value])
    else:
        _call_provider(job, zone, action)


def _run_hook(command: list[str]) -> None:
    environment = dict(os.environ)
    if getattr(sys, "frozen", False):  # Other programs must not load the bundled libraries.
        environment["LD_LIBRARY_PATH"] = environment.pop("LD_LIBRARY_PATH_ORIG", "")
        environment["PYINSTALLER_RESET_ENVIRONMENT"] = "1"
    with subprocess.Popen(  # noqa: S603
        command,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    ) as hook:
        assert hook.stdout is not None
        output = b""
        try:
            while block := hook.stdout.read(_OUTPUT_BYTES_MAX):
                output = (output + block)[-_OUTPUT_BYTES_MAX:]
            hook.wait()
        except _StepFailed:
            os.killpg(hook.pid, signal.SIGKILL)
            raise
    if hook.returncode:
        raise _StepFailed(
            f"the hook `{command[0]} {command[1]}` exited with status {hook.returncode}: "
            + (output.decode(errors="replace") or "no output")
        )


def _call_provider(job: Job, zone: str, action: Action) -> None:
    provider_class = importlib.import_module(f"{PROVIDERS_PACKAGE}.{job.provider}").Provider
    parser = argparse.ArgumentParser()
    provider_class.configure_parser(parser)
    defaults = vars(parser.parse_args([]))
    options = _read_credentials(Path(str(job.credentials_file)), list(defaults))
    settings = {"provider_name": job.provider, "domain": zone}
    config = ConfigResolver()  # type: ignore[no-untyped-call]
    # `ddns` looks for the domain among its own options.
    config.with_dict({**settings, str(job.provider): defaults | options | settings})
    try:
        provider = provider_class(config)
        provider.authenticate()
        change = provider.create_record if action == "present" else provider.delete_record
        change(rtype="TXT", name=job.name.removesuffix("."), content=job.value)
        provider.cleanup()
    except Exception as error:
        # The message reaches the admin API, and may quote a URL or a header with credentials.
        text = re.sub(r"\?\S+", "?...", f"{type(error).__name__}: {error}")
        for secret in filter(None, options.values()):
            text = text.replace(str(secret), "...")
        text = text[:_OUTPUT_BYTES_MAX]
        raise _StepFailed(f"the provider `{job.provider}` failed: {text}") from error


def _read_credentials(file: Path, known: Sequence[str]) -> dict[str, object]:
    try:
        options = tomllib.loads(file.read_text(encoding="utf-8"))
    except ValueError as error:
        raise _StepFailed(f"`{file}` is not valid TOML: {error}") from error
    if not options or options.keys() - known:
        raise _StepFailed(f"invalid options in `{file}`: expected some of {', '.join(known)}")
    return options


def _wait_for_record(job: Job, servers: Sequence[Server]) -> None:
    """Wait until all servers that respond have the record.

    If none responds, as behind a firewall, wait for the whole timeout and let the CA decide.
    """
    deadline_s = time.monotonic() + job.propagation_timeout_ms / 1_000
    while True:
        answers = {}
        for server in servers:
            with contextlib.suppress(*_QUERY_ERRORS):
                answers[server] = _has_record(job, server)
        missing = [host for (host, _), has_record in answers.items() if not has_record]
        is_late = time.monotonic() >= deadline_s
        if not missing and (answers or is_late):
            return
        if is_late or select.select([sys.stdin], [], [], _POLL_S)[0]:  # noqa: TID251 (descriptor 0)
            raise _StepFailed(
                f"`{job.name}` did not appear on {', '.join(missing)}; check the credentials, or "
                "raise `acme_dns.propagation_timeout`"
            )


def _has_record(job: Job, server: Server) -> bool:
    response = _query(server, job.name, "TXT")
    return any(str(each) == f'"{job.value}"' for records in response.answer for each in records)


if __name__ == "__main__":
    sys.exit(main())

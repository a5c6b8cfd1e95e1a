"""DNS-01 challenge records in a zone that the cluster does not serve.

Each record belongs to a `dns_challenge_worker` process, so the node never loads the DNS libraries.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import logging
import subprocess
import sys
from typing import TYPE_CHECKING

from neuro.features.tls.acme_challenges import AcmeFailed

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config.sections.acme_dns import AcmeDnsConfig

_log = logging.getLogger("neuro.server")


@contextlib.contextmanager
def publish_record(config: AcmeDnsConfig, host: str, value: str) -> Iterator[None]:
    """Keep the challenge record for `host` in DNS while the context lasts. Blocks for minutes.

    Raises:
        AcmeFailed: The hook or the provider has failed, or the record has not appeared.
    """
    # packaging/launcher.py handles the argument of the frozen program.
    module = ["-P", "-m", "neuro.features.tls.dns_challenge_worker"]
    command = [sys.executable, *(["dns-challenge"] if getattr(sys, "frozen", False) else module)]
    name = f"_acme-challenge.{host.removeprefix('*.')}."
    job = json.dumps({**dataclasses.asdict(config), "name": name, "value": value}, default=str)
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as worker:  # noqa: S603
        assert worker.stdout is not None
        print(job, file=worker.stdin, flush=True)
        try:
            if (line := worker.stdout.readline()) != "\n":
                reason = line.strip() or f"the process exited with status {worker.wait()}"
                raise AcmeFailed(f"`{host}`: cannot publish the DNS-01 record: {reason}")
            yield
        finally:
            if reason := worker.communicate()[0].strip():
                _log.warning(
                    "dns challenge record not removed", extra={"host": host, "reason": reason}
                )

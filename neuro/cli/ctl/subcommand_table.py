"""`neurocache ctl`: the table of subcommands, and the exit code and fix for each kind of error."""

from __future__ import annotations

import os
import sys
from typing import Any, Final

from neuro.cli import exit_codes
from neuro.cli.admin_client import MissingField
from neuro.cli.error_output import escaping_output
from neuro.cli.typer_extensions import App, Group, fail, format_examples
from neuro.errors import AdminError, AdminRejected, AdminTimeout, AdminUnreachable, NeuroCacheError

_PANELS: Final = {
    "Cache": {
        "purge": "ctl.purge",
        "warm": "ctl.warm",
        "explain": "ctl.explain",
        "log": "ctl.access_log",
        "site": "ctl.subcommand_table",
        "predict": "ctl.subcommand_table",
    },
    "Node": {
        "status": "ctl.status",
        "health": "ctl.status",
        "dashboard": "ctl.node_commands",
        "config": "ctl.config",
        "drain": "ctl.node_commands",
        "restart": "ctl.node_commands",
    },
    "Cluster": {
        "cluster": "ctl.subcommand_table",
        "members": "ctl.members",
        "join-token": "ctl.join_tokens",
        "ca": "ctl.ca",
    },
    "Key-value store": dict.fromkeys(("put", "get", "del", "watch"), "ctl.kv"),
}
_EXAMPLES: Final = (
    "ctl status",
    "ctl status --admin 127.0.0.1:9002 --json",
    "ctl purge --tag article-42 --soft",
    "ctl explain http://example.org/logo.png",
    "ctl config reload --dry-run",
    "ctl put config/color blue",
    "ctl --endpoints 127.0.0.1:3001 get config/color",
)
_SUGGESTIONS: Final = {
    "set": "ctl put",
    "delete": "ctl del",
    "rm": "ctl del",
    "ls": "ctl get '' --prefix --keys",
    "keys": "ctl get '' --prefix --keys",
    "serve": "serve",
    "start": "serve",
}
"""Commands of Redis, etcd and similar programs, and their equivalents."""
_STORE_FAILURES: Final = {
    "not_found": (exit_codes.NOT_FOUND, ""),
    "compare_failed": (exit_codes.COMPARE_FAILED, "neurocache ctl get KEY -o json"),
    "compacted": (
        exit_codes.FAILED,
        "read the current state with `neurocache ctl get --prefix`, then continue from there",
    ),
    "members_too_old": (exit_codes.FAILED, "neurocache ctl members list"),
    "change_invalid": (exit_codes.FAILED, "neurocache ctl members list"),
    "not_caught_up": (exit_codes.TIMEOUT, ""),
    "transfer_invalid": (exit_codes.FAILED, "neurocache ctl members list"),
    "no_space": (
        exit_codes.FAILED,
        "run `neurocache ctl status`, then free some space; `del` still works",
    ),
    "forbidden": (exit_codes.FAILED, "neurocache ctl ca issue DIR --client NAME --role ROLE"),
    "no_store": (exit_codes.FAILED, "neurocache ctl status"),
    "invalid_key": (exit_codes.USAGE, ""),
    "invalid_request": (exit_codes.USAGE, "neurocache ctl --help"),
    "cluster_unreachable": (
        exit_codes.UNREACHABLE,
        "start a node with `neurocache serve`, or select others with `--endpoints HOST:PORT,...`",
    ),
    "tls_missing": (
        exit_codes.UNREACHABLE,
        "`--tls CA,CERT,KEY`, and the port of `--client-bind` (3000 + the node ID)",
    ),
    "tls_unwanted": (
        exit_codes.UNREACHABLE,
        "omit `--tls` and $NEUROCACHE_TLS*, or use the client port (3000 + the node ID)",
    ),
    "node_untrusted": (
        exit_codes.UNREACHABLE,
        "`--tls` with the `ca.pem` of this cluster, and a host name from the node's certificate",
    ),
    "certificate_refused": (
        exit_codes.UNREACHABLE,
        "a certificate of this cluster: `neurocache ctl ca issue [DIR] --client NAME`",
    ),
    "member_removed": (exit_codes.UNREACHABLE, "select other members with `--endpoints`"),
    "member_silent": (exit_codes.UNREACHABLE, "select another member with `--endpoints`"),
    "connection_lost": (exit_codes.UNREACHABLE, "select another member with `--endpoints`"),
    "no_leader": (
        exit_codes.TIMEOUT,
        "start the missing members: a majority must be running and connected (quorum)",
    ),
    "not_leader": (exit_codes.UNHEALTHY, "neurocache ctl health --endpoints HOST:PORT,..."),
    "request_timeout": (
        exit_codes.TIMEOUT,
        "select other members with `--endpoints`, or wait longer with `--timeout 30s`",
    ),
    "outcome_unknown": (
        exit_codes.UNKNOWN,
        "check before you retry: the command may have been applied",
    ),
}
"""Error code of the key-value store -> exit code and suggested fix."""


class _CtlGroup(Group):
    lazy = _PANELS

    def suggest(self, ctx: Any, name: str) -> str:
        if name in _SUGGESTIONS:
            return f"neurocache {_SUGGESTIONS[name]}"
        return super().suggest(ctx, name)

    def invoke(self, ctx: Any) -> None:
        try:
            super().invoke(ctx)
        except BrokenPipeError:
            raise
        except MissingField as error:
            fail(
                f"the node accepted the request, but its response has no field `{error.args[0]}`",
                "use `ctl` of the same version as the node",
                exit_codes.FAILED,
            )
        except (OSError, NeuroCacheError) as error:
            with escaping_output():
                fail(*_explain(error))


class _SiteGroup(Group):
    lazy = {
        "Commands": {
            **dict.fromkeys(("list", "status", "add", "remove"), "ctl.sites"),
            "top": "ctl.top",
            "objects": "ctl.node_commands",
            "sign-url": "ctl.sign_url",
        }
    }


class _PredictGroup(Group):
    lazy = {
        "Commands": {
            **dict.fromkeys(("status", "next"), "ctl.prediction"),
            "patterns": "ctl.node_commands",
            "model": "ctl.prediction_models",
        }
    }


class _ClusterGroup(Group):
    lazy = {"Commands": dict.fromkeys(("backup", "restore", "verify", "force-new"), "ctl.recovery")}


app = App()
app.group(
    "site", "List, add and remove sites, inspect their traffic, and sign URLs.", cls=_SiteGroup
)
app.group("predict", "Inspect prefetch and learning, and manage GPT-2 models.", cls=_PredictGroup)
app.group("cluster", "Back up and recover the cluster.", cls=_ClusterGroup)
app.group(
    "ctl",
    "Inspect and control a running node or cluster.\n\n"
    "Connection and output options (`--admin`, `--endpoints`, `--json`, ...) work before or after "
    "the subcommand. The help of each subcommand lists them.",
    cls=_CtlGroup,
    epilog=format_examples(_EXAMPLES),
)


def _explain(error: OSError | NeuroCacheError) -> tuple[str, str, int]:
    """Return the message, the suggested fix and the exit code for an error."""
    if isinstance(error, OSError):
        return _describe_file_error(error), "", exit_codes.FAILED
    if isinstance(error, AdminUnreachable):
        hint = "start a node with `neurocache serve`, or select one with `--admin` or `--config`"
        code = exit_codes.UNREACHABLE
    elif isinstance(error, AdminTimeout):
        code, hint = exit_codes.TIMEOUT, "wait longer with `--timeout 30s`"
    elif isinstance(error, AdminRejected):
        code, hint = exit_codes.USAGE if error.is_usage_error else exit_codes.FAILED, error.hint
    elif isinstance(error, AdminError):
        code, hint = exit_codes.FAILED, "pass the node's admin address with `--admin HOST:PORT`"
    else:
        known = getattr(error, "remote_code", "") or error.code
        code, hint = _STORE_FAILURES.get(known, (exit_codes.FAILED, ""))
    return error.message, hint or getattr(error, "hint", ""), code


def _describe_file_error(error: OSError) -> str:
    """Describe an I/O error. One without a file name comes from writing to stdout."""
    reason = error.strerror or str(error)
    if error.filename is not None:
        return f"cannot access `{error.filename}`: {reason}"
    # Otherwise, flushing the rest of the buffer would fail again at exit.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return f"cannot write the output: {reason}"

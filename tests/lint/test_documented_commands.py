"""Runs each `neurocache ctl ...` code block of the documentation against a real node.

tests/lint/test_commands_in_documents.py only checks that the commands parse.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from tests.lint.document_commands import DOCUMENTS, find_commands
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

LEFT_OUT = {
    "ctl log": "follows until it is ended",
    "ctl site top": "follows, or looks for ten seconds",
    "ctl members": "needs other machines",
    "ctl join-token": "needs a cluster with a managed CA; tests/cli/test_join.py runs it",
    "ctl ca issue --client": "needs a cluster with a managed CA; tests/cli/test_backup.py runs it",
    **{
        f"ctl config {verb}": "needs a cluster configuration; covered in tests/features/rollout"
        for verb in ("get", "push", "history", "diff", "rollback")
    },
    "ctl site add": "needs an origin; tests/features/advice/test_site_test.py runs it",
    "ctl warm": "needs an origin; tests/features/learning/prefetch/test_warming.py runs it",
    "ctl predict model train": "needs old logs",
    "ctl predict model activate": "needs a trained model",
    "ctl cluster restore": "needs a stopped node; tests/cli/test_backup.py runs it",
    "ctl cluster verify": "needs a member that is stopped",
}
"""Skipped commands, keyed by their first arguments, with the reason."""
CLI_REFERENCE = ROOT / "docs/reference/cli.md"
"""Its examples are only parsed: they need other hosts or files, or run until interrupted."""
INPUTS = {
    "ctl purge -": "http://example.org/a\n",
}
SETTINGS = """
[[site]]
hosts = ["example.org", "localhost"]
origins = ["http://127.0.0.1:9000"]
"""
SCRIPT = """
ip link set lo up
{python} -m neuro.cli.main serve --config neurocache.toml --cache-size 64MiB 2>log &
for attempt in $(seq 600); do
    {python} -m neuro.cli.main ctl health >/dev/null 2>&1 && break; sleep 0.2
done
{python} -m tests.lint.test_documented_commands
"""


def list_commands() -> list[list[str]]:
    """Return each command once, in document order, except that the CA is created first."""
    found = {
        " ".join(args): args
        for document in DOCUMENTS
        if document != CLI_REFERENCE
        for args, is_named_only in find_commands(document)
        if args[0] == "ctl" and not is_named_only
    }
    left_out = tuple(f"{start} " for start in LEFT_OUT)
    commands = [args for text, args in found.items() if not f"{text} ".startswith(left_out)]
    return sorted(commands, key=lambda args: args[1:3] not in (["ca", "init"], ["ca", "issue"]))


def run_command(args: list[str]) -> tuple[int, str]:
    """Run a command, and return its exit code and error output."""
    sys.stdin = io.TextIOWrapper(io.BytesIO(INPUTS.get(" ".join(args), "").encode()))
    said = io.StringIO()
    with (
        contextlib.redirect_stdout(io.TextIOWrapper(io.BytesIO())),
        contextlib.redirect_stderr(said),
    ):
        try:
            code = main(args)
        except SystemExit as ended:
            code = int(ended.code or 0)
    return code, said.getvalue()


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip")
def test_documented_commands_succeed(tmp_path: Path) -> None:
    """Runs in its own network namespace, so that the node can use the documented ports."""
    (tmp_path / "neurocache.toml").write_text(SETTINGS)
    (tmp_path / "signing.key").write_text("a-secret-for-ctl-sign-url\n")
    script = SCRIPT.format(python=sys.executable)
    ran = subprocess.run(
        ["unshare", "--net", "--pid", "--fork", "--kill-child", "bash", "-c", script],
        cwd=tmp_path,
        env={
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(ROOT),
            "HOME": str(tmp_path),
            "STATE_DIRECTORY": str(tmp_path / "state"),
        },
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert ran.returncode == 0, (ran.stderr, (tmp_path / "log").read_text())
    outcomes = json.loads(ran.stdout)
    assert len(outcomes) > 20
    assert not {text: (code, said) for text, (code, said) in outcomes.items() if code}


if __name__ == "__main__":
    print(json.dumps({" ".join(words): run_command(words) for words in list_commands()}))

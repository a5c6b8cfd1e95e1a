"""The command that starts this program."""

import os
import shlex
import shutil
import sys
from pathlib import Path


def program_command() -> list[str]:
    """Return the command that starts another instance of this program, frozen or from source."""
    if getattr(sys, "frozen", False):
        # Prefer the single binary's launcher, which tracks that its unpacked files are in use.
        return [os.environ.get("NEUROCACHE_PROGRAM", sys.executable)]
    # Without -P, root would import from the working directory, which the node can write.
    return [sys.executable, "-P", "-m", "neuro.cli.main"]


def format_program() -> str:
    """Return how to start this program in another shell, which may lack a virtual environment."""
    command = program_command()
    if getattr(sys, "frozen", False):
        found = shutil.which("neurocache")
        if found and Path(found).resolve() == Path(command[0]):
            return "neurocache"
    elif (script := Path(sys.executable).with_name("neurocache")).exists():
        command = [str(script)]
    return shlex.join(command)

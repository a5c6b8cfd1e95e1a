"""`neurocache licenses`: print the third-party notices that build/notices.py wrote."""

import sys
from pathlib import Path
from typing import Final

from neuro.cli import exit_codes
from neuro.cli.typer_extensions import App, fail
from neuro.util.ml_runtime_loader import DIRECTORY_NAME

FILE_NAME: Final = "THIRD_PARTY_NOTICES.txt"

app = App()


@app.command("licenses")
def print_licenses() -> None:
    """Print the licenses of bundled third-party software."""
    file = Path(sys.executable).with_name(FILE_NAME)
    if not file.is_file():
        file = Path(__file__).parents[1] / FILE_NAME  # Installed from a wheel.
    if not file.is_file():
        fail(
            "this installation has no notices file: only packaged builds bundle their dependencies",
            "pip show --verbose PACKAGE",
            exit_codes.FAILED,
        )
    sys.stdout.buffer.write(file.read_bytes())
    if (learning := file.parent / DIRECTORY_NAME / FILE_NAME).is_file():
        sys.stdout.buffer.write(b"\n" + learning.read_bytes())

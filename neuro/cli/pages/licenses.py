"""`neurocache licenses`: print the third-party notices that packaging/notices.py wrote."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.cli import exit_codes
from neuro.cli.messages import print_error
from neuro.cli.words import refuse_words
from neuro.learning_packages import find_learning_folder

if TYPE_CHECKING:
    from collections.abc import Sequence

FILE_NAME: Final = "THIRD_PARTY_NOTICES.txt"


def main(words: Sequence[str]) -> int:
    """Print the notices and return the exit code."""
    if list(words) in (["-h"], ["--help"]):
        print("usage: neurocache licenses\n\nPrint the licenses of bundled third-party software")
        return exit_codes.OK
    if words:
        refuse_words(f"unexpected argument `{words[0]}`", "neurocache licenses")
    file = Path(sys.executable).with_name(FILE_NAME)
    if not file.is_file():
        print_error(
            "this installation has no notices file: only packaged builds bundle their dependencies",
            "pip show --verbose PACKAGE",
        )
        return exit_codes.FAILED
    sys.stdout.buffer.write(file.read_bytes())
    if (learning := find_learning_folder()) is not None and (learning / FILE_NAME).is_file():
        sys.stdout.buffer.write(b"\n" + (learning / FILE_NAME).read_bytes())
    sys.stdout.buffer.flush()
    return exit_codes.OK

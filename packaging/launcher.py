"""The frozen program's first module: the same entry point as the console script's.

Owns one thing beside: dataclasses write the text of their methods and compile it, at each import. A
node loads 280 of them, which is a seventh of its start. The program carries that code compiled.

    python packaging/launcher.py FILE      # packaging/freeze.py writes it so
"""

from __future__ import annotations

import marshal
import sys
from pathlib import Path
from types import CodeType

NAME = "dataclass_methods"


def write_methods(file: Path) -> None:
    """Compiles what a node's dataclasses compile, and writes it down by its text."""
    import dataclasses  # noqa: PLC0415  (a quick command needs none)

    methods = dict[str, CodeType]()

    def execute(text: str, *namespaces: dict[str, object]) -> None:
        methods[text] = compile(text, "<dataclass>", "exec")
        exec(methods[text], *namespaces)

    vars(dataclasses)["exec"] = execute
    import neuro.cli.serve  # noqa: PLC0415
    import neuro.cluster.service.raft_control_plane  # noqa: PLC0415
    import neuro.server.lifecycle  # noqa: F401, PLC0415

    file.write_bytes(marshal.dumps(methods))


def use_methods(file: Path) -> None:
    """Has dataclasses take the compiled code where their text is known, else compile as ever."""
    import dataclasses  # noqa: PLC0415

    methods: dict[str, CodeType] = marshal.loads(file.read_bytes())

    def execute(text: str, *namespaces: dict[str, object]) -> None:
        exec(methods.get(text, text), *namespaces)

    vars(dataclasses)["exec"] = execute


if __name__ == "__main__":
    if not getattr(sys, "frozen", False):
        write_methods(Path(sys.argv[1]))
        sys.exit()
    if "serve" in sys.argv:
        use_methods(Path(sys.prefix, NAME))
    from neuro.cli.main import main

    sys.exit(main())

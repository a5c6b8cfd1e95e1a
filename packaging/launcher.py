"""Entry point of the frozen program, equivalent to the console script.

It also speeds up startup. `dataclasses` generates and compiles method source at every import; a
node has 280 dataclasses, which take 1/7 of its start time. The frozen program ships that code
precompiled.

    python packaging/launcher.py FILE      # Writes the precompiled code; run by freeze.py.
"""

from __future__ import annotations

import marshal
import sys
from pathlib import Path
from types import CodeType

NAME = "dataclass_methods"


def write_methods(file: Path) -> None:
    """Compile the generated methods of a node's dataclasses, and save them keyed by source text."""
    import dataclasses  # noqa: PLC0415  (a quick command needs none)

    methods = dict[str, CodeType]()

    def execute(text: str, *namespaces: dict[str, object]) -> None:
        methods[text] = compile(text, "<dataclass>", "exec")
        exec(methods[text], *namespaces)

    vars(dataclasses)["exec"] = execute
    import neuro.cli.serve  # noqa: PLC0415
    import neuro.cluster.service.raft_member_lifecycle  # noqa: PLC0415
    import neuro.server.lifecycle  # noqa: F401, PLC0415

    file.write_bytes(marshal.dumps(methods))


def use_methods(file: Path) -> None:
    """Patch `dataclasses` to use the precompiled code in `file`, and to compile anything else."""
    import dataclasses  # noqa: PLC0415

    methods: dict[str, CodeType] = marshal.loads(file.read_bytes())

    def execute(text: str, *namespaces: dict[str, object]) -> None:
        exec(methods.get(text, text), *namespaces)

    vars(dataclasses)["exec"] = execute


if __name__ == "__main__":
    if not getattr(sys, "frozen", False):
        write_methods(Path(sys.argv[1]))
        sys.exit()
    if sys.argv[1:] == ["image-worker"]:
        from neuro.images import worker

        sys.exit(worker.main())
    if "serve" in sys.argv:
        use_methods(Path(sys.prefix, NAME))
    from neuro.cli.main import main

    sys.exit(main())

"""Entry point of the frozen program, equivalent to the console script."""

import contextlib
import os
import sys

_RUNNING_EXECUTABLE = "/proc/self/exe"


def _import_from_running_executable() -> None:
    """Keep later imports working after a package upgrade has replaced the executable.

    PyInstaller opens the executable by its path for each import, and would read the new file at the
    offsets of the old one. The link in /proc leads to the file that this process runs.
    """
    archive = sys.modules["pyimod02_importers"].pyz_archive
    with contextlib.suppress(OSError):  # /proc may not be mounted.
        if os.path.samefile(_RUNNING_EXECUTABLE, archive._filename):  # noqa: PTH121 (a faster start)
            archive._filename = _RUNNING_EXECUTABLE


if __name__ == "__main__":
    _import_from_running_executable()
    if sys.argv[1:] == ["image-worker"]:
        from neuro.features.images import worker

        sys.exit(worker.main())
    if sys.argv[1:] == ["parser-worker"]:
        from neuro.edge.parsing import worker as parser_worker

        sys.exit(parser_worker.main())
    if sys.argv[1:] == ["file-server"]:
        from neuro.edge.files import worker as file_server

        sys.exit(file_server.main())
    if sys.argv[1:] == ["dns-challenge"]:
        from neuro.features.tls import dns_challenge_worker

        sys.exit(dns_challenge_worker.main())
    from neuro.cli.main import main

    sys.exit(main())

"""The `neurocache` command line interface, built with typer.

`main` defines the root command and `ctl.subcommand_table` the `ctl` group. Both list their
subcommands in a table, and import a subcommand's module only when it is used. Each such module has
an `app`; see `neuro.cli.typer_extensions`. This package contains only argument
handling, output formats and exit codes.
"""

import sys

if sys.argv[1:2] == ["serve"]:
    import signal

    # These signals would end the process until the supervisor handles them, and the imports that
    # precede it take most of that time. The launcher of the single binary blocks them even earlier.
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2))

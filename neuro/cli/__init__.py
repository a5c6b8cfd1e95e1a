"""The `neurocache` command line interface, built with typer.

In the order in which a command passes through them:

1. `main` defines the root command, and `ctl.subcommand_table` the `ctl` group. Both list their
   subcommands in a table, and import a subcommand's module only when it is used. Each such module
   has an `app`; see `typer_extensions`. `option_value_parsers` converts the arguments.
2. The command runs. `serve` runs a node, `setup` has `up` and `join`, `local` inspects this host,
   `test` runs local clusters, `licenses` prints the notices, and `ctl` administers a running node.
   The commands that write a configuration file share `cache_choice`.
3. For `ctl`, `admin_token_lookup` finds the token, and `admin_client` calls one of the
   `admin_endpoints`. `node_status` has the type of the status.
4. `output_formats` prints the result, or `error_output` the error. `exit_codes` lists the codes.

This package contains only argument handling, output formats and exit codes.
"""

import sys

if sys.argv[1:2] == ["serve"]:
    import signal

    # These signals would end the process until the supervisor handles them, and the imports that
    # precede it take most of that time. The launcher of the single binary blocks them even earlier.
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2))

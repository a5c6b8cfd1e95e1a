"""The processes of a node, and the one mechanism that replaces a worker.

    supervisor      `neurocache serve` itself: stable process ID, signals, listening sockets
      nc-template   one version of the program and its configuration, loaded but never started
      nc-worker     a fork of the template that runs the node

After a crash, the supervisor has the template fork another worker. For a restart or an upgrade, it
first loads a new template from the files on disk, and keeps the old one until a new worker serves.

`supervisor` has these rules, and `children` watches the processes. `template` and `worker_link` run
in the other two processes, and `channel` has the messages between them.

Source: docs/development/decisions/0344-restarts-and-upgrades.md.
"""

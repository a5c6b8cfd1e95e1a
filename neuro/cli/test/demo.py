"""`neurocache test start --demo`: runs the demo in the foreground, and prints what to try."""

from __future__ import annotations

import contextlib
import signal
from typing import TYPE_CHECKING, Final

from neuro.testbed.demo.forms import EDITOR_PATH, PASSWORD, make_deploy_url
from neuro.testbed.demo.site import count_picture_bytes
from neuro.testbed.demo.visitors import VISITOR_COUNT
from neuro.testbed.demo_cluster import CACHE_MIB, NODE_COUNT, Demo
from neuro.util.own_command import format_program

if TYPE_CHECKING:
    from collections.abc import Iterator

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


@contextlib.contextmanager
def stopping_at_exit(demo: Demo) -> Iterator[None]:
    """End the block at SIGINT or SIGTERM, and stop the demo however the block ends."""
    handlers = {each: signal.signal(each, signal.default_int_handler) for each in _STOP_SIGNALS}
    try:
        with contextlib.suppress(KeyboardInterrupt):
            yield
    finally:
        for each in _STOP_SIGNALS:
            signal.signal(each, signal.SIG_IGN)
        demo.stop()
        for each, handler in handlers.items():
            signal.signal(each, handler)


def format_banner(demo: Demo, name_option: str) -> str:
    """Return the demo's addresses, and commands that work in any directory."""
    program, site_mib = format_program(), count_picture_bytes() >> 20
    nodes = "  ".join(f"http://localhost:{node.edge}/" for node in demo.cluster.state.nodes)
    return f"""
The NeuroCache demo is running.

  Demo site   http://localhost:{demo.site_port}/
  Dashboard   http://localhost:{demo.dashboard_port}/

{NODE_COUNT} nodes with {CACHE_MIB} MiB of cache each serve a slow site of {site_mib} MiB.
{VISITOR_COUNT} simulated visitors browse it. Watch the dashboard for a minute, then
browse it yourself: Chrome and Edge get predicted pages before you click.

Change the front page's headline, or deploy a release directly on the origin.
Every node shows the change without a purge, and the dashboard lists it:

  Editor      http://localhost:{demo.site_port}{EDITOR_PATH}  (password: {PASSWORD})
  Deployment  {make_deploy_url(demo.cluster.state.origin_port)}
  Each node   {nodes}

To see an election, stop the leader in another terminal, and start it again:

  {program} test stop --node leader{name_option}
  {program} test start --node stopped{name_option}

Press Ctrl-C to stop the demo and delete its data."""

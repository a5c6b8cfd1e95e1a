"""`neurocache test start --demo`: runs the demo in the foreground, and prints what to try."""

from __future__ import annotations

import contextlib
import signal
from typing import TYPE_CHECKING, Final

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
from neuro.testbed.demo.forms import EDITOR_PATH, PASSWORD, make_deploy_url
from neuro.testbed.demo.site import count_picture_bytes
from neuro.testbed.demo.visitors import VISITOR_COUNT
from neuro.testbed.demo_cluster import CACHE_MIB, NODE_COUNT, Demo
from neuro.testbed.http_client import HOST, TIMEOUT_S
from neuro.util.own_command import format_program
from neuro.util.units import Address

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


def create_login_link(demo: Demo) -> str:
    """Return a single-use link that logs in at the demo's dashboard port.

    `ctl dashboard` would name the port of one node, which lacks the race and ends with that node.
    """
    address = Address(HOST, demo.cluster.state.nodes[0].admin)
    session = AdminClient(address, int(1_000 * TIMEOUT_S)).post(admin_endpoints.LOGIN_CODE, {})
    return f"http://localhost:{demo.dashboard_port}/#code={session['code']}"


def format_banner(demo: Demo, login_link: str, name_option: str) -> str:
    """Return the demo's addresses, and commands that work in any directory."""
    program, site_mib = format_program(), count_picture_bytes() >> 20
    others = "  ".join(f"http://localhost:{node.edge}/" for node in demo.cluster.state.nodes[1:])
    return f"""
The NeuroCache demo is running.

  Demo site   http://localhost:{demo.site_port}/
  Dashboard   http://localhost:{demo.dashboard_port}/
  Login link  {login_link}

The login is needed only to purge or edit. The link works once, within 5 minutes.
Later, `{program} ctl dashboard` prints one for node 1's own dashboard.

{NODE_COUNT} nodes with {CACHE_MIB} MiB of cache each serve a slow site of {site_mib} MiB.
{VISITOR_COUNT} simulated visitors browse it, through these nodes and through a plain cache
of the same size. The dashboard shows how long they wait with each. Browse the
site yourself too: Chrome and Edge get predicted pages before you click.

Change the front page's headline, or deploy a release directly on the origin.
Every node shows the change without a purge, and the dashboard lists it:

  Editor      http://localhost:{demo.site_port}{EDITOR_PATH}  (password: {PASSWORD})
  Deployment  {make_deploy_url(demo.cluster.state.origin_port)}
  Nodes 2, 3  {others}

To see an election, stop the leader in another terminal, and start it again:

  {program} test stop --node leader{name_option}
  {program} test start --node stopped{name_option}

Press Ctrl-C to stop the demo and delete its data."""

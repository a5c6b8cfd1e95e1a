"""`neurocache ctl ca`: a certificate authority for the cluster, stored in a directory.

These commands work only on files. They import cryptography when they run, not for `--help`.
"""

# ruff: noqa: PLC0415

from pathlib import Path
from typing import Annotated, Literal

import typer

from neuro.cli.ctl.options import Output
from neuro.cli.option_value_parsers import whole_number
from neuro.cli.output_formats import print_one, print_rows
from neuro.cli.typer_extensions import App, require_one_of

Directory = Annotated[Path, typer.Argument(metavar="DIRECTORY", help="Directory of the CA.")]
NodeId = Annotated[
    int | None, typer.Option("--node", metavar="ID", parser=whole_number, help="ID of the node.")
]
ClientName = Annotated[
    str | None, typer.Option("--client", metavar="NAME", help="Name of the client.")
]

app = App()
ca = app.group("ca", "Manage the cluster's certificate authority (CA), stored in files.")


@ca.command("init", examples=["ctl ca init ./ca"])
def init(*, directory: Directory, output: Output) -> None:
    """Create a CA."""
    from neuro.cluster.pki.ca import init_ca

    print_one(output, ("ca",), {"ca": str(init_ca(directory))})


@ca.command(
    "issue",
    examples=[
        "ctl ca issue ./ca --node 1 --host node1.example",
        "ctl ca issue ./ca --client backup --role reader",
    ],
)
def issue(
    *,
    directory: Directory,
    node: NodeId = None,
    client: ClientName = None,
    role: Annotated[
        Literal["reader", "writer", "admin"],
        typer.Option(
            "--role",
            metavar="ROLE",
            help="Permissions of the client: `reader`, `writer` or `admin`. "
            "Only `admin` can change members and take snapshots.",
        ),
    ] = "writer",
    hosts: Annotated[
        list[str] | None,
        typer.Option(
            "--host", metavar="HOST", help="Name or address at which clients reach the node."
        ),
    ] = None,
    out: Annotated[
        Path | None,
        typer.Option("--out", metavar="DIRECTORY", help="Output directory. Default: the CA's."),
    ] = None,
    output: Output,
) -> None:
    """Issue a certificate for a node (`--node`) or a client (`--client`)."""
    from neuro.cluster.pki.ca import issue_client, issue_node
    from neuro.cluster.protocol.permissions import ClientRole

    require_one_of({"--node": node, "--client": client})
    if node is None:
        files = issue_client(directory, client or "", role=ClientRole(role), out=out)
    else:
        files = issue_node(directory, node, hosts=hosts or [], out=out)
    row = {"ca": str(files.ca), "certificate": str(files.certificate), "key": str(files.key)}
    print_one(output, ("ca", "certificate", "key"), row)


@ca.command("renew", examples=["ctl ca renew ./ca", "ctl ca renew ./ca node-3.pem"])
def renew(
    *,
    directory: Directory,
    files: Annotated[
        list[Path] | None,
        typer.Argument(metavar="[FILE]...", help="Certificates. Default: all in DIRECTORY."),
    ] = None,
    output: Output,
) -> None:
    """Renew certificates for another year, keeping their keys."""
    from neuro.cluster.pki import cert_renewal

    rows = [
        {"certificate": str(file), "expires_at": f"{expiry:%Y-%m-%d}"}
        for file, expiry in cert_renewal.renew(directory, files or []).items()
    ]
    print_rows(output, ("certificate", "expires_at"), rows)


@ca.command(
    "revoke", examples=["ctl ca revoke ./ca --node 3", "ctl ca revoke ./ca --certificate lost.pem"]
)
def revoke(
    *,
    directory: Directory,
    node: NodeId = None,
    client: ClientName = None,
    certificate: Annotated[
        Path | None, typer.Option("--certificate", metavar="FILE", help="Certificate to revoke.")
    ] = None,
    output: Output,
) -> None:
    """Revoke one certificate, or all certificates of a node or client.

    This adds them to the revocation list in DIRECTORY. It takes effect on the nodes that you copy
    the list to.
    """
    from neuro.cluster.pki import revocation_and_rotation
    from neuro.cluster.pki.ca import Identity, IdentityKind

    require_one_of({"--node": node, "--client": client, "--certificate": certificate})
    if certificate is not None:
        serials = revocation_and_rotation.revoke_file(directory, certificate)
    elif client is not None:
        serials = revocation_and_rotation.revoke(directory, Identity(IdentityKind.CLIENT, client))
    else:
        serials = revocation_and_rotation.revoke(directory, Identity(IdentityKind.NODE, str(node)))
    file = directory / revocation_and_rotation.REVOKED_NAME
    rows = [{"serial": f"{serial:x}", "file": str(file)} for serial in serials]
    print_rows(output, ("serial", "file"), rows)

"""`neurocache ctl ca`: the cluster's certificate authority, in a directory or managed.

With a directory, these commands work only on files. Without one, they use the cluster's managed CA.
They import cryptography when they run, not for `--help`.
"""

# ruff: noqa: PLC0415

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from neuro.cli.ctl import rotation_report
from neuro.cli.ctl.kv_connection_options import Cluster, ClusterOptions
from neuro.cli.ctl.options import Output
from neuro.cli.option_value_parsers import whole_number
from neuro.cli.output_formats import print_one, print_rows
from neuro.cli.typer_extensions import App, fail, require_one_of

if TYPE_CHECKING:
    from neuro.kvstore.mtls.certificates import TlsFiles

Directory = Annotated[Path, typer.Argument(metavar="DIRECTORY", help="Directory of the CA.")]
OwnDirectory = Annotated[
    Path | None,
    typer.Argument(
        metavar="[DIRECTORY]", help="Directory of your own CA. Default: the cluster's managed CA."
    ),
]
NodeId = Annotated[
    int | None, typer.Option("--node", metavar="ID", parser=whole_number, help="ID of the node.")
]
ClientName = Annotated[
    str | None, typer.Option("--client", metavar="NAME", help="Name of the client.")
]

app = App()
ca = app.group("ca", "Manage the cluster's certificate authority (CA).")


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
        "ctl ca issue --client deploy --out ./certs",
    ],
)
def issue(
    *,
    directory: OwnDirectory = None,
    node: NodeId = None,
    client: ClientName = None,
    role: Annotated[
        Literal["reader", "writer", "admin"],
        typer.Option(
            "--role",
            metavar="ROLE",
            help="Permissions of the client: `reader`, `writer` or `admin`. "
            "Only `admin` can change members and take backups.",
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
        typer.Option(
            "--out",
            metavar="DIRECTORY",
            help="Output directory. Default: the CA's, or the current one.",
        ),
    ] = None,
    cluster: Cluster,
    output: Output,
) -> None:
    """Issue a certificate for a node (`--node`) or a client (`--client`)."""
    from neuro.cluster.pki.ca import issue_client, issue_node
    from neuro.kvstore.client_protocol.permissions import ClientRole

    require_one_of({"--node": node, "--client": client})
    if directory is None:
        if client is None:
            fail(
                "missing DIRECTORY of the CA", "add a node with `neurocache ctl join-token create`"
            )
        files = _issue_managed(cluster, client, role, out or Path())
    elif node is None:
        _check_unmanaged(directory)
        files = issue_client(directory, client or "", role=ClientRole(role), out=out)
    else:
        files = issue_node(directory, node, hosts=hosts or [], out=out)
    row = {"ca": str(files.ca), "certificate": str(files.certificate), "key": str(files.key)}
    print_one(output, ("ca", "certificate", "key"), row)


def _issue_managed(cluster: ClusterOptions, name: str, role: str, out: Path) -> TlsFiles:
    """Generate a client key, and have the cluster sign and list it."""
    from cryptography.hazmat.primitives.asymmetric import ec

    from neuro.cluster.join.join_protocol import name_key
    from neuro.cluster.pki.ca import encode_key, write_new
    from neuro.kvstore.mtls.certificates import TlsFiles, make_client_identity

    stem = f"client-{make_client_identity(name).name}"
    files = TlsFiles(out / f"{stem}-ca.pem", out / f"{stem}.pem", out / f"{stem}.key")
    out.mkdir(parents=True, exist_ok=True)
    for file in filter(Path.exists, (files.ca, files.certificate, files.key)):
        fail(f"`{file}` already exists", "move it away, or choose another directory with `--out`")
    key = ec.generate_private_key(ec.SECP256R1())
    made = cluster.connect().call(
        "client_issue", name=name, role=role, public_key=name_key(key.public_key())
    )
    write_new(files.key, encode_key(key), 0o600)
    write_new(files.certificate, made["certificate"].encode(), 0o644)
    write_new(files.ca, made["ca"].encode(), 0o644)
    return files


def _check_unmanaged(directory: Path) -> None:
    """Fail if `directory` has a managed CA, whose cluster accepts only listed clients."""
    from neuro.cluster.pki.key_list import FILE_SUFFIX

    if any(directory.glob(f"*{FILE_SUFFIX}")):
        fail(
            f"`{directory}` belongs to a managed CA, whose clients are listed in the cluster",
            "omit the directory: `neurocache ctl ca issue --client NAME`",
        )


@ca.command("rotate", examples=["ctl ca rotate"])
def rotate(*, cluster: Cluster, output: Output) -> None:
    """Replace the managed CA and the session ticket keys, without downtime.

    Members get new certificates automatically. Client certificates and unused join tokens become
    invalid. With your own CA, only the session ticket keys are replaced.
    """
    client = cluster.connect()
    held = client.call("secret_names")
    result = rotation_report.rotate(client, if_due=False)
    rotation_report.print_report(rotation_report.describe_clients(held))
    if output in ("json", "jsonl"):
        print_one(output, (), result)
    else:
        print(rotation_report.describe_rotation(result))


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
    directory: OwnDirectory = None,
    node: NodeId = None,
    client: ClientName = None,
    certificate: Annotated[
        Path | None, typer.Option("--certificate", metavar="FILE", help="Certificate to revoke.")
    ] = None,
    cluster: Cluster,
    output: Output,
) -> None:
    """Revoke one certificate, or all certificates of a node or client.

    This adds them to the revocation list in DIRECTORY. It takes effect on the nodes that you copy
    the list to. Without DIRECTORY, the cluster revokes a client of its managed CA immediately.
    """
    from neuro.cluster.pki import revocation_list
    from neuro.kvstore.mtls import trust_store
    from neuro.kvstore.mtls.certificates import Identity, IdentityKind

    require_one_of({"--node": node, "--client": client, "--certificate": certificate})
    if directory is None:
        if client is None:
            fail(
                "missing DIRECTORY of the CA", "revoke a node with `neurocache ctl members remove`"
            )
        print_one(output, ("client",), cluster.connect().call("client_revoke", name=client))
        return
    if certificate is not None:
        serials = revocation_list.revoke_file(directory, certificate)
    elif client is not None:
        serials = revocation_list.revoke(directory, Identity(IdentityKind.CLIENT, client))
    else:
        serials = revocation_list.revoke(directory, Identity(IdentityKind.NODE, str(node)))
    file = directory / trust_store.REVOKED_NAME
    rows = [{"serial": f"{serial:x}", "file": str(file)} for serial in serials]
    print_rows(output, ("serial", "file"), rows)

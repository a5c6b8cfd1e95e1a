"""Examples at the end of each verb's `--help`; a test runs the parser over every one of them.

Owns the table, by the words of the verb.
"""

from __future__ import annotations

from typing import Final

EXAMPLES: Final[dict[str, tuple[str, ...]]] = {
    "status": ("status", "status --endpoints 10.0.0.1:3001,10.0.0.2:3002 -o table"),
    "health": ("health", "health --endpoints 10.0.0.1:3001,10.0.0.2:3002"),
    "config validate": ("config validate neurocache.toml",),
    "config push": ("config push site.toml --dry-run", "config push site.toml --taste 2m"),
    "config get": ("config get > site.toml", "config get 16"),
    "config history": ("config history",),
    "config diff": ("config diff", "config diff 16 17"),
    "config rollback": ("config rollback", "config rollback 12 --keep-cache"),
    "config show": ("config show -o json",),
    "config reload": ("config reload --dry-run", "config reload --admin 127.0.0.1:9002"),
    "explain": (
        "explain http://example.org/logo.png",
        "explain 'http://example.org/?a=1' -H 'Accept-Language: de' -o json",
    ),
    "purge": (
        "purge http://example.org/logo.png",
        "purge --tag article-42 --tag front --soft",
        "purge --prefix https://example.org/img/ --dry-run",
        "purge --host example.org",
        "purge - < urls.txt",
    ),
    "top": (
        "top",
        "top --once --interval 10s -o json",
        "top --host example.org --word MISS",
        "top --all --span month",
    ),
    "line": ("line", "line -o json"),
    "log": ("log", "log --word MISS --path '/api/*' --limit 100 -o jsonl", "log --status 5xx"),
    "stat": ("stat --once", "stat 'http_requests*' '*outcome=*' --interval 5s -o table"),
    "patterns": ("patterns", "patterns --limit 1000 -o jsonl"),
    "dashboard": ("dashboard", "dashboard --read-only --admin 127.0.0.1:9002"),
    "drain": ("drain", "drain --undo", "drain --admin 127.0.0.1:9002"),
    "model train": ("model train /var/log/nginx/access.log*", "model train"),
    "model add": ("model add models/3fa9.onnx --activate",),
    "model list": ("model list -o table",),
    "model show": ("model show", "model show 3fa9 -o json"),
    "model activate": ("model activate 3fa9", "model activate none"),
    "model rollback": ("model rollback",),
    "model forget": (
        "model forget --url-prefix http://example.org/private/",
        "model forget --client 203.0.113.7",
    ),
    "predict": (
        "predict status",
        "predict http://example.org/",
    ),
    "policy status": ("policy status", "policy status -o json"),
    "policy set": ("policy set refresh_threshold 2.5", "policy set prefetch_threshold off"),
    "policy reset": ("policy reset refresh_threshold",),
    "policy train": ("policy train /var/log/nginx/access.log*", "policy train"),
    "put": ("put config/colour blue", "put photo - < photo.jpg", "put lock/a me --lease 83"),
    "get": ("get config/colour", "get photo > copy.jpg", "get config/colour -o json"),
    "del": ("del config/colour", "del config/ --prefix"),
    "cas": (
        "cas lock/a me --absent",
        "cas config/colour red --expect blue",
        "cas config/colour red --revision 7",
    ),
    "txn": (
        "txn transfer.json",
        """txn - <<< '{"then": [{"op": "put", "key": "a", "value": "1"}]}'""",
    ),
    "scan": ("scan config/ -o table", "scan --keys", "scan config/ --limit 10 -o jsonl"),
    "watch": ("watch config/ --prefix", "watch config/colour --from 7 -o jsonl"),
    "compact": ("compact 1000",),
    "lease grant": ("lease grant 30s",),
    "lease keepalive": ("lease keepalive 83",),
    "lease revoke": ("lease revoke 83",),
    "lease show": ("lease show 83 -o json",),
    "lease list": ("lease list",),
    "members list": ("members list -o table",),
    "members invite": ("members invite", "members invite --witness --valid 10m"),
    "members uninvite": ("members uninvite",),
    "members add": (
        "members add 4 10.0.0.4:7004 10.0.0.4:3004",
        "members add 5 10.0.0.5:7005 --witness",
    ),
    "members remove": ("members remove 3",),
    "members promote": ("members promote 4",),
    "members replace": (
        "members replace 3",
        "members replace 3 4 10.0.0.4:7004 10.0.0.4:3004",
    ),
    "members transfer": ("members transfer 2",),
    "snapshot take": ("snapshot take",),
    "snapshot save": ("snapshot save backup.snap", "snapshot save - | ssh vault 'cat > b.snap'"),
    "snapshot restore": ("snapshot restore backup.snap data/raft --cluster-id new --node 1",),
    "alarm": ("alarm", "alarm -o jsonl"),
    "ca init": ("ca init ./ca",),
    "ca issue": (
        "ca issue ./ca --node 1 --host node1.example",
        "ca issue ./ca --client backup --role reader",
    ),
    "ca renew": ("ca renew ./ca", "ca renew ./ca node-3.pem"),
    "ca revoke": ("ca revoke ./ca --node 3", "ca revoke ./ca --certificate lost.pem"),
    "wal dump": ("wal dump data/raft -o table", "wal dump data/raft -o jsonl"),
    "wal verify": ("wal verify data/raft -o json",),
    "cluster force-new": ("cluster force-new data/raft --cluster-id rescued --yes",),
}


def describe_examples(verb: str) -> str:
    """The end of a verb's help; empty where there is none."""
    lines = [f"  neurocache ctl {example}" for example in EXAMPLES.get(verb, ())]
    return "\n".join(["examples:", *lines]) if lines else ""

"""Coverage-guided fuzzing of the engine's site rules and its handling of origin responses.

zig/test/rules_fuzz.zig and zig/test/origin_fuzz.zig have the invariants.
`make soak NAME=rules` runs the same targets for longer, with new seeds.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.edge.sites.host_routing import encode_sites
from neuro.edge.sites.site_rules import SiteRules
from tests.support.geo_database import DATABASE
from tests.support.repository import ROOT
from tests.support.seeds import choose_seed
from tests.support.site_toml import read_site

RUN_COUNT = int(os.environ.get("NEUROCACHE_FUZZ_RUNS", "30000"))
SITE = """
key = {{ cookies = ["lang", "wp_*"], device = true, query_sort = true, query_deny = ["utm_*"] }}
cors = {{ origins = ["https://*.example.org"], headers = ["x-*"], credentials = true }}
signed = {{ paths = ["/paid/*"], key = [{{ id = "k", file = "{secret}" }}] }}
access = [
  {{ deny = ["10.0.0.0/8", "2001:db9::/32"], allow_methods = ["GET", "POST", "OPTIONS"] }},
  {{ path = ["/admin/*"], password_file = "{password}" }},
]
client = [{{ user_agents = ["a*bot"], applies_to = "misses", unless = {{ query = ["debug=1"] }} }}]
rate_limit = [{{ methods = ["POST"], rate = "1/s", burst = 100 }}]
challenge = [{{ path = ["/search"], unless = {{ countries = ["DE"], asns = [1] }} }}]
forward_auth = [{{ path = ["/app/*"], url = "http://auth/", copy_headers = ["X-User"] }}]
body_limit = [{{ bytes_max = 10 }}]
redirect = [{{ path = "/old/*", to = "/new?page=$1" }}]
rewrite = [{{ path = "/img/*", to = "/public/$1" }}]
respond = [{{ headers = ["Cookie: *a=2*"], status = 410 }}]
bypass = [{{ cookies = ["wp_*=1"] }}, {{ signed_in = true }}]
response_headers = [
  {{ remove = ["X-S*", "Content-L*"], set = {{ X-Frame-Options = "DENY" }} }},
  {{ content_types = ["text/*"], unless = {{ status = ["4xx"] }}, set = {{ X-Text = "1" }} }},
  {{ path = ["/edit/*"], remove = ["CDN-*"], set = {{ Cache-Control = "public, max-age=99" }} }},
]
request_headers = [{{ remove = ["X-S*", "H*"], remove_cookies = ["ad"], set = {{ X-Edge = "1" }} }}]
route = [{{ path = ["/img/*"], origins = ["http://origin:81"], base_path = "/base" }}]
ttl = [
  {{ path = ["/override/*"], ttl = "1m", mode = "override", stale_if_error = "1m" }},
  {{ path = ["/cap/*"], ttl = "1m", mode = "cap" }},
  {{ path = ["/force/*"], ttl = "1m", mode = "force" }},
  {{ content_types = ["text/*"], ttl = "1m" }},
]
error_page = [{{ status = ["5xx"], file = "{page}" }}]
cache = {{ set_cookie = "strip" }}
compression = {{ encodings = ["br", "gzip"] }}
purge = {{ tag_header = "X-Tags" }}
"""


def fuzz(program: Path, table: bytes, target: str, run_count: int, mode: str) -> dict[str, int]:
    """Run one target, and return its coverage."""
    command = [str(program), target, str(run_count), str(choose_seed(1)), mode]
    done = subprocess.run(command, input=table, capture_output=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr.decode()}"
    print(*command[1:], done.stdout.decode(), end="")
    return dict(json.loads(done.stdout))


@pytest.mark.slow
def test_no_input_breaks_an_invariant(tmp_path: Path) -> None:
    build = [sys.executable, "build/zig_build.py", "fuzzer"]
    subprocess.run(build, cwd=ROOT, check=True)
    program = ROOT / "build/out/bin/fuzz"
    files = {"secret": "0123456789abcdef", "password": "team:open-sesame", "page": "Sorry"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o600)
    site = read_site(SITE.format_map({name: tmp_path / name for name in files}))
    table = encode_sites([SiteRules(site)])
    targets = ("path", "template", "signature", "response", "page", "miss", "request", "table")
    guided = {target: fuzz(program, table, target, RUN_COUNT, "guided") for target in targets}
    fuzz(program, DATABASE, "geo", RUN_COUNT, "guided")
    # Without working instrumentation, both runs would cover the same.
    blind = fuzz(program, table, "path", RUN_COUNT, "blind")
    assert guided["path"]["features"] > 1.1 * blind["features"]

"""Coverage-guided fuzzing of the engine's site rules; zig/test/rules_fuzz.zig has the invariants.

`make soak-rules` runs the same targets for longer, with new seeds.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.rules.host_routing import encode_sites
from neuro.rules.site_rules import SiteRules
from tests.rules.site_toml import read_site
from tests.seeds import choose_seed

ROOT = Path(__file__).parents[2]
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
body_limit = [{{ bytes_max = 10 }}]
redirect = [{{ path = "/old/*", to = "/new?page=$1" }}]
rewrite = [{{ path = "/img/*", to = "/public/$1" }}]
respond = [{{ headers = ["Cookie: *a=2*"], status = 410 }}]
bypass = [{{ cookies = ["wp_*=1"] }}, {{ signed_in = true }}]
response_headers = [
  {{ remove = ["X-S*", "Content-*"], set = {{ X-Frame-Options = "DENY" }} }},
  {{ content_types = ["text/*"], unless = {{ status = ["4xx"] }}, set = {{ X-Text = "1" }} }},
]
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
    build = [sys.executable, "build/zig_archive.py", "fuzzer"]
    program = ROOT / subprocess.check_output(build, cwd=ROOT, text=True).strip()
    for name, text in (("secret", "0123456789abcdef"), ("password", "team:open-sesame")):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o600)
    site = read_site(SITE.format(secret=tmp_path / "secret", password=tmp_path / "password"))
    table = encode_sites([SiteRules(site)])
    guided = {
        target: fuzz(program, table, target, RUN_COUNT, "guided")
        for target in ("path", "template", "signature", "request", "table")
    }
    # Without working instrumentation, both runs would cover the same.
    blind = fuzz(program, table, "path", RUN_COUNT, "blind")
    assert guided["path"]["features"] > 1.1 * blind["features"]

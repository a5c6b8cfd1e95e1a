"""`ctl predict estimate` on a log whose results can be calculated by hand."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from neuro.cli.main import main


def test_each_mechanism_is_estimated_without_a_node(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    # Each page is viewed every 100 s, so a TTL of 250 s makes every third view wait.
    with (log := tmp_path / "access.log").open("w") as file:
        for visit in range(1_500):
            line = {"client": f"c{visit}", "ts": 1e9 + visit * 100, "method": "GET", "status": 200}
            same = line | {"url": "/same", "size": 1_000 + visit % 7}
            changing = line | {"url": "/changing", "size": 1_000 + visit // 3 * 20}
            bots = [same | {"user_agent": "Googlebot"}] * (visit % 6 == 0)
            print(*map(json.dumps, (same, changing, *bots)), sep="\n", file=file)
    assert main(["ctl", "predict", "estimate", str(log), "--ttl=250s", "--json"]) == 0
    rows = {
        row["name"]: (row["page_waits"], row["outdated"], row["origin_requests"])
        for row in json.loads(capsys.readouterr().out)["rows"]
    }
    assert rows["ttl"] == (1_000, 0, 1_000)
    assert rows["swr_1h"] == (2, 499, 1_000)
    waits, outdated, origin_requests = rows["budget"]
    assert 497 <= waits < 900 and outdated <= 3 and origin_requests == 1_000
    waits, outdated, origin_requests = rows["refresh"]
    assert waits < 900 and origin_requests > 1_000
    assert outdated > 0  # A refresh can precede a change, which then falls within the TTL.
    assert rows["recipe"][0] < rows["budget"][0]


def test_file_that_is_not_a_log_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (log := tmp_path / "error.log").write_text("no request\n")
    assert main(["ctl", "predict", "estimate", str(log)]) == 1
    assert "(1 unparsable)" in capsys.readouterr().err

"""With `--json`, `history` and `check` report the same damage and exit status as without."""

import json
import re
import subprocess

import pytest
from releases.recordings import RECORDED


@pytest.fixture(autouse=True)
def node_and_store(folder):
    subprocess.run(["tar", "--no-same-owner", "-xf", RECORDED / "release-5-archive.tar.gz"], cwd=folder, check=True)


def both_forms(server, status, *words):
    text, as_json = server.run(*words), server.run(*words, "--json")
    assert (text.returncode, as_json.returncode) == (status, status), text
    return text.stdout, json.loads(as_json.stdout)


def test_history_reports_a_corrupt_object(server, folder):
    assert both_forms(server, 0, "history", "store")[1]["verified"] is False
    record = min(folder.glob("store/*/log/*/001"))
    record.write_bytes(record.read_bytes()[:-1])
    text, found = both_forms(server, 1, "history", "--verify", "store")
    assert found["verified"] is False
    assert found["damage"] == re.findall(r"^damage: (.*)", text, re.M) != []


def test_check_reports_a_torn_write(server, folder):
    (folder / "node/open-99").write_bytes((1).to_bytes(8, "little") + b"torn" * 8 + bytes(4096))
    text, found = both_forms(server, 1, "check", "node")
    assert found["result"] == "damaged" and found["databases"]
    # The name of a quarantined file has the current time.
    printed = re.findall(r"^(repair) +(.*)", re.sub(r"corrupt-\d+", "", text), re.M)
    assert [(it["kind"], re.sub(r"corrupt-\d+", "", it["text"])) for it in found["findings"]] == printed != []


def test_check_reports_a_missing_directory(server):
    text, found = both_forms(server, 2, "check", "missing")
    error = {"kind": "error", "text": text.removeprefix("error").strip()}
    assert found == {"result": "failed", "log": None, "cluster": None, "databases": [], "members": [], "findings": [error]}

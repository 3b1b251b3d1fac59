"""The commands of docs/operating/tls.md, on a running cluster.

Each machine is a folder, and scp copies between them. The nodes listen on loopback, so their addresses replace those of --servers.
"""

import os
import re

import pytest
from harness import ROOT, Failure
from tls.certificates import files

SCP = """#!/bin/sh
for target; do :; done
while [ $# -gt 1 ]; do cp "$1" "${target%:}/" || exit; shift; done
"""


@pytest.mark.full
def test_the_commands_of_the_manual_keep_a_cluster_serving(tls, program_path):
    for folder in ("bin", *(f"10.0.0.{number}" for number in (1, 2, 3, 9))):
        (tls.folder / folder).mkdir()
    (tls.folder / "bin/scp").write_text(SCP)
    (tls.folder / "bin/scp").chmod(0o755)
    path = f"{tls.folder}/bin:{program_path.parent}:{os.environ['PATH']}"
    tls.tool("certificate", "--dir", "certs", "10.0.0.1", "10.0.0.2", "10.0.0.3")
    machines = [f"10.0.0.{number}/{number}" for number in (1, 2, 3)]
    nodes = []
    for number, machine in enumerate(machines, 1):
        for kind in ("crt", "key"):
            tls.join(f"{machine}.{kind}", f"certs/{number}.{kind}")
        nodes.append(tls.node(f"data{number}", *files(machine), join=nodes[0] if nodes else None))
    blocks = re.findall(r"^```sh\n(.*?)^```", (ROOT / "docs/operating/tls.md").read_text(), re.M | re.S)
    commands = [command for block in blocks for command in block.replace("\\\n", "").splitlines()]
    for command in commands:
        if command.startswith("dqlite-node certificate --dir new 10") and any(tls.admits(node, "certs/reports", "certs/ca") for node in nodes):
            raise Failure("the revoked certificate still works")
        tls.run("sh", "-ec", command.replace("10.0.0.1:9001", nodes[0].address), PATH=path)
        if "scp" not in command:
            continue
        # With its present files, each machine and the application is trusted by each node, and trusts it.
        for holder in (*machines, "10.0.0.9/shop"):
            if not all(tls.admits(node, holder, holder) for node in nodes):
                raise Failure(f"{holder} is locked out after: {command}")
    tls.sql(nodes[0], files("10.0.0.9/shop"), "CREATE TABLE after(a)", "shop")
    if any(tls.admits(node, old, "certs/ca") for node in nodes for old in ("retired/1", "retired/shop")):
        raise Failure("a certificate of the old CA still works")

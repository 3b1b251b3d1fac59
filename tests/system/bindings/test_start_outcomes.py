"""The outcome of a start for each kind of directory and options, as recorded in start_outcomes.txt."""

from pathlib import Path

import pytest
from harness import free_address

PROGRAM = r"""
A, B, C, NEW = sys.argv[1:]

def report(name, outcome):
    for address, word in zip(sys.argv[1:], ["A", "B", "C", "NEW"]):
        outcome = outcome.replace(address, word)
    outcome = re.sub(r"\(cluster \w+, (\w+)\)", r"(cluster ID, \1)", outcome.replace(os.getcwd() + "/", ""))
    print(f"{name}\n    {outcome}")

def server(name, directory, *arguments):
    with subprocess.Popen(["dqlite-node", *["--data", directory] * bool(directory), *arguments], stderr=subprocess.PIPE, text=True) as process:
        for line in process.stderr:
            if served := re.search(r"serves at \S+", line):
                process.terminate()
                process.stderr.read()
                return report(f"server: {name}", served[0])
        report(f"server: {name}", f"status {process.wait()}: {re.sub(r'^.*?dqlite-node: ', '', line).strip()}")

def program(name, directory, **options):
    try:
        with Node(directory, **options) as node:
            node.wait_until_ready(120)
            outcome = "attaches" if node.attached else f"serves at {node.members()[0].address}"
    except dqlite_embed.Error as error:
        outcome = f"{error.kind}: {error}"
    report(f"program: {name}", outcome)

def write(path, text=""):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)

write("other/letter")
write("config/node.toml")
write("removed/removed", "the node was removed")
write("restoring/.restore/.moving")
write("restoring/.restore/info.yaml")
write("renumbered/renumbering", json.dumps({"changes": {A: B}, "address": B, "unfinished": {"id": 1, "app_role": None, "members": [], "moves": "", "kept": None}}))
write("renumbered/server-info", f"v1\n{A}\n1\n")
write("expecting/dqlite-embed/expects-data")

server("no directory", "", "--address", A)
server("no directory in the file", "", "--config", "config/node.toml")
server("nothing to join", "empty", "--address", A)
server("restore without peers", "empty", "--address", A, "--restore-if-empty", "--archive", "backups")
server("no address", "empty", "--new-cluster")
server("wildcard address", "empty", "--new-cluster", "--address", "0.0.0.0:9001")
server("no certificate", "empty", "--new-cluster", "--address", "192.0.2.1:9001")
server("joins itself", "empty", "--address", A, "--join", A)
server("not among its peers", "empty", "--address", A, "--peers", f"{B},{C}")
server("invalid peer", "empty", "--address", A, "--peers", f"{A},http://b")
write("config/peers.toml", f"peers = '{A}'")
server("new cluster and peers", "empty", "--address", A, "--new-cluster", "--config", "config/peers.toml")
for directory in "other", "removed", "restoring", "renumbered":
    server(directory, directory, "--address", A, "--join", B)
    program(directory, directory)
assert not os.path.exists("empty")

server("founds", "one", "--address", A, "--new-cluster")
server("founds again", "one", "--new-cluster")
server("its own options as the file", "one", "--config", "one/dqlite-node.toml")
server("empty below a node", "one/below", "--address", A, "--peers", A)
server("restarts", "one")
server("moves to an invalid address", "one", "--address", "a=b:1")
shutil.copytree("one", "clone")
with Node("one"):
    server("copy that is to join", "clone", "--address", NEW, "--join", A)
    program("attaches", "one")
    program("attaches with an invalid option", "one", metrics="http://b")
    with Node("two", address=B, join=A) as second:
        until(lambda: len(second.members()) == 2)
    server("takes a member's address", "empty", "--address", B, "--join", A)
    with Node("foreign", address=C) as foreign:
        run(foreign.database("app"), "CREATE TABLE t (a)")
        server("joins two clusters", "empty", "--address", NEW, "--join", f"{A},{C}")
    server("joins with another cluster's data", "foreign", "--join", A)
    program("has data, and a peer has another cluster", "foreign", peers=[A, C])
    until(lambda: B in open("one/node-store").read())
server("member at another address", "one", "--address", NEW)
program("member without an address", "one", address="off")
server("only member moves", "clone", "--address", NEW)

program("founds", "alone")
program("peers without an address", "alone", peers=[A, B])
program("gets an address and peers", "alone", address=A, peers=[A])
program("no options after a start with peers", "expecting")
program("not among its peers", "fresh", address=A, peers=[B])
program("restores without an archive", "fresh", restore_if_empty=True)
program("archives", "site", archive="backups")
for name in "alone", "site", "one":
    shutil.copytree(name, f"{name}-copy")
    program(f"copy of {name}", f"{name}-copy")
    server(f"copy of {name}", f"{name}-copy")
program("copy without the archive", "site-copy", archive="off")
"""


@pytest.mark.lasts(20)
def test_each_start_has_its_recorded_outcome(python):
    done = python(PROGRAM, *(free_address() for _ in range(4)))
    assert done.stdout == Path(__file__).with_name("start_outcomes.txt").read_text()

"""A rolling upgrade from the last release, with all that runs beside the nodes."""

import shutil
from pathlib import Path

import pytest
from harness import free_address

PROGRAM = """
    from pathlib import Path
    from turns import agent, worker

    last, site, *peers = sys.argv[1:]
    old, servers = ["env", f"PYTHONPATH={site}"], ["--servers", ",".join(peers)]
    OLD_NODE, NEW_NODE = f"{last}/dqlite-node", "dqlite-node"
    READY = "(node := w.result()).wait_until_ready(120)"
    commands, hosts, workers = [], [], []

    def spawn(*command, **options):
        commands.append(subprocess.Popen(command, **options))
        return commands[-1]

    def stop(process, status=0):
        process.terminate()
        assert process.wait(120) == status, process

    def host(directory, *prefix, **options):
        process = agent(*prefix)
        assert process("dqlite_embed.__file__").startswith(site) == bool(prefix)
        # The first start returns only once the peers run.
        process(f"w.start(lambda: Node({directory!r}, **{options!r}))")
        return process

    def write_from(directory, *prefix):
        workers.append(worker(directory, *prefix))
        workers[-1](f"w.start(w.insert_until_stopped, {len(workers) - 1})")

    def query(sql):
        command = [NEW_NODE, "sql", *servers, "--timeout", "2m", "--format", "csv", "app", sql]
        return [tuple(map(int, line.split(","))) for line in subprocess.check_output(command, text=True).splitlines()[1:]]

    def all_write():
        def last_rows():
            return dict(query("SELECT name, max(n) FROM rows GROUP BY name"))

        before = last_rows()
        until(lambda: sum(n > before.get(name, -1) for name, n in last_rows().items()) == len(workers))

    def releases():
        "Waits for a healthy cluster of three voters."
        until(lambda: (it := status(*servers))["state"] == "healthy" and [member["role"] for member in it["members"]] == 3 * ["voter"])
        members = {it["address"]: it for it in status(*servers)["members"]}
        return [members[address]["report"]["release"] for address in peers]

    def lead(address):
        until(lambda: subprocess.run([NEW_NODE, "transfer", *servers, address], check=False).returncode == 0)
        all_write()

    def stored_options():
        "Some may stand behind a prefix that makes them comments."
        return [set(re.findall(r"([a-z-]+) = (.*)", Path(it, "dqlite-node.toml").read_text())) for it in "abc"]

    def follow(program, *start):
        return spawn(program, "changes", *servers, "--state", "state", *start, "app", stdout=open(f"feed{len(commands)}", "w"))

    def fed():
        "The committed insertions of all runs of the feed, and the last position."
        rows, position = [], None
        for path in sorted(Path().glob("feed*")):
            pending = []
            for event in map(json.loads, path.read_text().split(os.linesep)[:-1]):
                if event["op"] == "commit":
                    rows, pending, position = rows + pending, [], event["position"]
                elif event["op"] == "insert":
                    pending.append((event["new"]["name"], event["new"]["n"]))
        return rows, position

    def archived(location):
        Path("exported.db").unlink(missing_ok=True)
        if subprocess.run([NEW_NODE, "export", "--from", location, "app", "exported.db"], check=False).returncode:
            return None
        with closing(sqlite3.connect("exported.db")) as db:
            return db.execute("SELECT name, n FROM rows ORDER BY 1, 2").fetchall()

    try:
        # Two embedded nodes and a server. Only this start has options.
        options = {"peers": peers, "archive": os.path.abspath("store"), "keep_log_for": "12h", "reads": "local"}
        hosts = [host(directory, *old, address=address, **options) for directory, address in zip("ab", peers)]
        flags = ["--peers", ",".join(peers), "--archive", options["archive"], "--keep-log-for", "12h", "--reads", "local", "--pages", "write"]
        server = spawn(OLD_NODE, "--data", "c", "--address", peers[2], *flags)
        [it(READY) for it in hosts]
        query("CREATE TABLE rows (name, n)")
        archiver, feed = spawn(OLD_NODE, "archive", *servers, "--to", "second"), follow(OLD_NODE, "--initial")
        write_from("a", *old), write_from("b", *old)
        all_write()
        (earlier, *_), stored = releases(), stored_options()
        assert all({"archive", "keep-log-for", "reads"} <= dict(it).keys() for it in stored), stored

        # New workers attach to old nodes, and old workers stay attached to new nodes. Each release leads in between.
        write_from("b")
        for number, directory in enumerate("ab"):
            lead(peers[number])
            hosts[number].exit()
            hosts[number] = host(directory)
            hosts[number](READY)
            assert [it != earlier for it in releases()] == [it <= number for it in range(3)]
            all_write()
            lead(peers[number])
        write_from("a")
        lead(peers[2])
        stop(server)
        server = spawn(NEW_NODE, "--data", "c")
        until(lambda: earlier not in releases())
        lead(peers[2])

        stop(archiver), stop(feed, -signal.SIGTERM)
        assert fed()[0]
        archiver, feed = spawn(NEW_NODE, "archive", *servers, "--to", "second"), follow(NEW_NODE, "--after", fed()[1])
        all_write()
        Path("stop").touch()
        results = [it("w.result()") for it in workers]
        rows = query("SELECT name, n FROM rows ORDER BY 1, 2")
        for name, (tried, failed) in enumerate(results):
            found = [n for writer, n in rows if writer == name]
            absent = {n for n, code in failed if code != 7690 or n not in found}
            assert found == [n for n in range(tried) if n not in absent], (name, failed)
        until(lambda: len(fed()[0]) >= len(rows))
        assert sorted(fed()[0]) == rows
        for location in "store", "second":
            until(lambda: archived(location) == rows)
            subprocess.run([NEW_NODE, "history", "--verify", location], check=True)
        subprocess.run([NEW_NODE, "verify", *servers], check=True)
        assert all(before <= after for before, after in zip(stored, stored_options())), (stored, stored_options())
        stop(archiver), stop(feed, -signal.SIGTERM), stop(server)
    finally:
        [it.kill() for it in commands]
        [os.kill(it.pid, signal.SIGKILL) for it in hosts + workers]
"""


@pytest.mark.soak
@pytest.mark.lasts(40)
def test_a_rolling_upgrade_keeps_workers_archives_a_feed_and_stored_options(python, folder, earlier_release, last_site):
    shutil.copy(Path(__file__).with_name("turns.py"), folder)
    python(PROGRAM, str(earlier_release("last")), str(last_site), *(free_address() for _ in range(3)))

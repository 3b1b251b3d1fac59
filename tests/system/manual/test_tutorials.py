"""Runs the manual's tutorials as they stand there, and compares what the commands print.

Each tutorial gets a network namespace, and a shell for each machine.
The examples of most pages run in the shells of the first cluster, as they do for a reader.
"""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack

import pytest
from harness import ROOT, Installation, require
from manual.pages import EXAMPLES, MACHINES, Shell, install_scp, section, sections, steps

NEED_DOWNLOADS = ("Django", "SQLAlchemy", "Alembic", "Rust", "Node.js", "Java")
JDBC = "3.50.3.0"
BACKUP, RESTORE = "docs/operating/backup.md", "docs/operating/restore.md"


def commands(*lines, on=MACHINES[0]):
    """What a page presumes or says in prose."""
    return "\n".join([f"On {on}", "```sh", *lines, "```", f"On {MACHINES[0]}"])


def failed_table_restore():
    """A second attempt, beside the files of the first, keeps the table and the first backup if its export fails."""
    # The archive does not reach back to yesterday.
    attempt = [f"{command} || true" for _, command, _ in steps(section(RESTORE, "Bring back one table"))]
    return commands(
        "sha256sum today-*/app.db > backups.sum",
        """dqlite-node sql app "INSERT INTO users VALUES(99, 'Newest')" """,
        *attempt,
        'dqlite-node sql app "DELETE FROM users WHERE id = 99 RETURNING name" | grep Newest',
        "sha256sum --check backups.sum",
    )


def history_examples():
    """The pages on backups and changes."""
    restore = sections(RESTORE)
    feed = sections("docs/coding/changes.md")["The feed"]
    # The update follows the feed's first line. The feed never ends by itself.
    update = """{ read -r line; echo "$line"; dqlite-node sql app "UPDATE users SET name = 'Alan' WHERE id = 1" </dev/null; head -n 2; }"""
    archived = 'until dqlite-node export --from archive app newest.db && [ "$(sqlite3 newest.db ".tables users")" {} users ]; do sleep 0.2; done'
    drop = commands('dqlite-node sql app "DROP TABLE users"', archived.format("!="))
    undo = restore["Undo a mistake"].replace("### Bring back one table", commands(archived.format("=")))
    return [
        sections(BACKUP)["Start archiving"],
        commands("archiver=$!"),
        # This archive is only seconds old.
        undo.replace('"yesterday 18:00"', "now").replace("### Bring back a dropped table", drop),
        restore["Lose the whole site"].replace("/var/lib/dqlite", "new-site"),
        failed_table_restore(),
        commands("kill $archiver; wait $archiver", "dqlite-node archive --forget"),
        re.sub(r"^\$ (.*)", lambda command: f"$ {update} < <(exec {command[1]}); kill $!", feed, flags=re.M),
    ]


def s3_examples():
    s3 = sections("docs/reference/s3.md")
    policy = re.search(r"```json\n(.*?)```", s3["Permissions"], re.S)[1].replace("\n", "")
    return [
        commands(f"echo '{policy}' > policy.json", "export MC_CONFIG_DIR=$PWD/mc MINIO_UPDATE=off HOME=$PWD"),
        s3["Try it with MinIO"],
        commands("kill $!; wait $!", "dqlite-node archive --forget"),
    ]


def lock_example():
    """Slow, since a writer waits for the whole busy timeout."""
    return [
        commands(
            "exec 7> >(dqlite-node sql app >holder.out 2>&1)",
            """echo "BEGIN; UPDATE users SET name = 'x' WHERE id = 1;" >&7""",
            "until dqlite-node top | grep 'idle.*UPDATE'; do sleep 0.1; done",
        ),
        sections("docs/troubleshooting.md")["Database is locked"],
        commands("echo 'COMMIT;' >&7; exec 7>&-", "until grep 'cancelled by' holder.out; do sleep 0.1; done"),
    ]


def readme_cluster():
    """The shell waits for each start in its own log, so it gets a copy of the nodes' logs. `status` shows the release in progress."""
    text = re.sub(r"2>(n\d\.log)", r"2> >(tee \1 >&2)", section("README.md", "Run a cluster"))
    release = re.search(r"^## Release (\d+)", (ROOT / "CHANGELOG.md").read_text(), re.M)[1]
    return re.sub(r"(?<=GiB  )\d+$", release, text, flags=re.M)


def first_cluster(with_downloads):
    """The tutorial, and then the other pages on its cluster. Those that count the databases come before those that add some."""
    tutorial = (ROOT / "docs/start/first-cluster.md").read_text()
    restore, shell, trouble = map(sections, (RESTORE, "docs/reference/sql-shell.md", "docs/troubleshooting.md"))
    settled = commands("until [ $(dqlite-node status | grep -cE ' voter |^healthy') = 4 ]; do sleep 0.2; done")
    return "\n".join([
        tutorial,
        settled,
        sections("docs/coding/stubs.md")["Setup"],
        sections("docs/operating/verify.md")[""],
        *history_examples(),
        *(s3_examples() + lock_example() if with_downloads else []),
        sections(BACKUP)["Make a backup"],
        *(trouble[name] for name in ("Slow queries", "The data directory grows", "A client cannot connect")),
        commands("kill $!; wait", on=MACHINES[1]),
        trouble["Verification fails or is overdue"],
        commands("dqlite-node --data data &", on=MACHINES[1]),
        settled,
        sections("docs/operating/upgrading.md")["Upgrade a cluster"],
        restore["Load a SQLite file"],
        shell[""],
        shell["Dumps"],
        restore["Restore a backup"].replace("/var/lib/dqlite", "$(mktemp -d -p .)").replace("/srv/other.db", "local.db"),
        *(commands("kill -9 $!; wait", on=machine) for machine in MACHINES[1:]),
        trouble["No leader"],
    ])


def export_tutorial():
    """The example needs a stopped node with enough log entries."""
    sql = "dqlite-node sql --servers 127.0.0.1:9001 app"
    node = commands(
        "dqlite-node --data old --address 127.0.0.1:9001 --new-cluster &",
        f'{sql} "CREATE TABLE t(a)"',
        f'for n in $(seq 14); do echo "INSERT INTO t VALUES($n);"; done | {sql}',
        "kill $!; wait $!",
    )
    return node + sections(RESTORE)["Get data out of a stopped node"].replace("/var/lib/dqlite", "old")


def tutorials(with_downloads):
    applications = [text for name, text in sections("docs/coding/applications.md").items() if with_downloads or name not in NEED_DOWNLOADS]
    return {
        "readme": readme_cluster() + sections("docs/reference/sql-shell.md")[""],
        "first-cluster": first_cluster(with_downloads),
        "applications": "\n".join(applications),
        "export": export_tutorial(),
        "diskless": section("docs/operating/containers.md", "Try it"),
    }


def follow(text, folder, environment):
    with ExitStack() as running:
        shells = {}
        for address in MACHINES:
            subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
            shutil.copytree(EXAMPLES, folder / address, ignore=shutil.ignore_patterns("target", "node_modules", "certs", "*data", "*.db*"))
            shells[address] = Shell(folder / address, environment)
            running.callback(shells[address].close)
        done = [shells[machine].check(command, expected) for machine, command, expected in steps(text)]
    assert done, "the tutorial has no commands"


def download():
    """Installs what the examples import, since a namespace has no network. Returns the variables with which they find it."""
    folder = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tools/manual"
    folder.mkdir(parents=True, exist_ok=True)
    python = folder / "python/bin/python3.15"
    conda = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
    if not python.exists():
        subprocess.run(["python3", "-m", "venv", folder / "python"], check=True)
    packages = ["sqlalchemy-dqlite==0.8.0", "alembic==1.21.0", "django==6.1.4"]
    subprocess.run([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *packages], check=True)
    if not (folder / "minio").exists() and not shutil.which("minio"):
        subprocess.run([*conda, "minio-server=2025.01.20", "minio-client", "--prefix", folder / "minio"], check=True)
    jar = folder / f"sqlite-jdbc-{JDBC}.jar"
    if not jar.exists():
        copy = ["org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy", f"-Dartifact=org.xerial:sqlite-jdbc:{JDBC}"]
        subprocess.run(["mvn", "--quiet", "--batch-mode", *copy, f"-DoutputDirectory={folder}"], cwd=folder, check=True)
    if not (folder / "node_modules/better-sqlite3").exists():
        subprocess.run(["npm", "install", "--no-audit", "--no-fund", "--prefix", folder, "better-sqlite3@13.3.0"], check=True)
    shutil.copytree(EXAMPLES / "rust", folder / "rust", dirs_exist_ok=True, ignore=shutil.ignore_patterns("target"))
    subprocess.run(["cargo", "fetch", "--quiet"], cwd=folder / "rust", check=True)
    return python, {
        "NODE_PATH": str(folder / "node_modules"),
        "CLASSPATH": str(jar),
        "CARGO_NET_OFFLINE": "true",
        "PATH": f"{folder}/minio/bin:{os.environ['PATH']}",
    }


def install(dist, program, folder, with_downloads):
    """Returns the environment of a user who has installed everything."""
    prefix = Installation(dist, program, folder / "prefix").prefix
    install_scp(prefix / "bin")
    environment = {name: value for name, value in os.environ.items() if name not in ("CARGO_TARGET_DIR", "MAKEFLAGS")}
    if with_downloads:
        python, variables = download()
        (prefix / "bin/python3.15").write_text(f'#!/bin/sh\nexec "{python}" "$@"\n')
        (prefix / "bin/python3.15").chmod(0o755)
        environment.update(variables)
    return {
        **environment,
        "PATH": f"{prefix}/bin:{environment['PATH']}:/usr/sbin:/sbin",
        "LD_LIBRARY_PATH": f"{prefix}/lib",
        "PKG_CONFIG_PATH": f"{prefix}/lib/pkgconfig",
        "LIBDQLITE_SERVER_REFRESH_MS": "200",
    }


@pytest.mark.parametrize(
    "with_downloads",
    [pytest.param(False, id="offline", marks=[pytest.mark.check, pytest.mark.shipped]), pytest.param(True, id="downloads", marks=pytest.mark.soak)],
)
@pytest.mark.parametrize("name", tutorials(False))
def test_tutorial(name, with_downloads, dist, program_path, folder, private_network, online):
    if name == "first-cluster":
        require("sqlite3")
    with online():
        environment = install(dist, program_path, folder, with_downloads)
    follow(tutorials(with_downloads)[name], folder, environment)

"""The README's Python example and the Django tutorial, as they stand there, on the installed wheel."""

import re
from contextlib import closing

import pytest
from bindings.applications import Django
from harness import ROOT, require, until
from harness.lan import SUBNET, Lan
from manual.pages import Shell, install_scp, sections, steps

SHOWN_SUBNET = "10.0.0."
TUTORIAL = "docs/start/django.md"
NUMBERS = (1, 2, 3)
# For notes/__init__.py. It tells the test when `migrate` asks for the write lock.
REPORT_BEGIN = """
import pathlib, sys
from django.db.backends.signals import connection_created

def trace(connection, **_):
    connection.connection.set_trace_callback(lambda sql: sql.startswith("BEGIN") and pathlib.Path("began").touch())

if "migrate" in sys.argv:
    connection_created.connect(trace)
"""
# For the tutorial's data migration. Each run is recorded, and the first stays in its transaction until the test lets it go.
HOLD_FIRST_RUN = """
import pathlib, time

def hold(apps, schema_editor):
    runs = pathlib.Path("../runs")
    first = not runs.exists()
    with runs.open("a") as file:
        file.write(pathlib.Path.cwd().name[-1])
    while first and not pathlib.Path("../go").exists():
        time.sleep(0.05)

Migration.operations.append(migrations.RunPython(hold))
"""


def test_the_readme_writes_and_reads_a_row(python):
    example = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.S)[1]
    assert python(example).stdout == example.rsplit("# ", 1)[1]


class Reader:
    """Follows a page on machines with their own network namespaces. A machine is switched on for its first command."""

    def __init__(self, lan, folder, environment):
        self._lan, self._folder, self.environment, self._shells = lan, folder, environment, {}

    def close(self):
        for number in list(self._shells):
            self.switch_off(number)

    def home(self, number):
        return self._folder / f"{SUBNET}{number}"

    def log(self, number):
        return (self._folder / f"{SUBNET}{number}.log").read_text()

    def run(self, number, command, expected=None):
        self._shell(number).check(command, expected)

    def follow(self, text, skip=()):
        """Leaves out the commands that begin with a text in `skip`."""
        for machine, command, expected in steps(text):
            if command.startswith(skip):
                continue
            shell = self._shell(int(machine.removeprefix(SHOWN_SUBNET)))
            command, expected = (it and it.replace(SHOWN_SUBNET, SUBNET) for it in (command, expected))
            if "runserver" in command:
                # It prints to the standard output, and before it listens.
                shell.check(f">&2 {command}", None)
                shell.check(f"curl -s --retry 60 --retry-delay 1 --retry-connrefused {command.split()[-2]}", None)
            elif command.startswith("gunicorn"):
                # Its `migrate` prints to the standard output.
                shell.check(command.replace(" &", " >&2 &"), expected)
            else:
                shell.check(command, expected)

    def switch_off(self, number):
        """The others see no connection close."""
        with closing(self._shells.pop(number)) as shell:
            shell.signal_all("STOP")
            self._lan.disconnect(number)
            shell.signal_all("KILL")

    def _shell(self, number):
        if number not in self._shells:
            home = self.home(number)
            self._shells[number] = Shell(home, {**self.environment, "HOME": str(home)}, self._lan.connect(number))
        return self._shells[number]


@pytest.fixture
def reader(site, folder, private_network, online):
    """Has done the section "Install". The machines have no internet, so they share an installation of the same packages."""
    require("curl", "pkill")
    with online():
        environment = Django(site, []).environment
    install_scp(folder)
    with closing(Lan()) as lan, closing(Reader(lan, folder, {**environment, "PATH": f"{folder}:{environment['PATH']}"})) as made:
        for number in NUMBERS:
            made.home(number).mkdir()
        yield made


def write_project(reader):
    """Gives each machine the tutorial's final code, options and certificate, and starts nothing."""
    page = sections(TUTORIAL)
    running = ("python manage.py migrate", "python manage.py runserver", "gunicorn", "curl", "kill", "dqlite-node status", "dqlite-node sql")
    for name in "Create the application", "Run one process", "Grow to three machines", "Migrate at every start":
        reader.follow(page[name], skip=running)
    assert not any((reader.home(number) / "data").exists() for number in NUMBERS)


def start_together(reader, folder):
    """Starts three empty machines. Returns when one is inside the data migration, and the others have asked for the lock."""
    write_project(reader)
    for number in NUMBERS:
        (reader.home(number) / "notes/__init__.py").write_text(REPORT_BEGIN)
        with (reader.home(number) / "notes/migrations/0002_welcome.py").open("a") as migration:
            migration.write(HOLD_FIRST_RUN)
    for number in NUMBERS:
        reader.run(number, ">&2 gunicorn mysite.wsgi &")
    until("the data migration", lambda: (folder / "runs").exists() and (folder / "runs").read_text())
    until("migrate on every machine", lambda: all((reader.home(number) / "began").exists() for number in NUMBERS))


def check_one_welcome(reader, numbers):
    for number in numbers:
        until(f"gunicorn on machine {number}", lambda number=number: "Booting worker" in reader.log(number))
        reader.run(number, f"curl -s {SUBNET}{number}:8000", "1: welcome")


@pytest.mark.soak
def test_the_django_tutorial(reader):
    page = sections(TUTORIAL)
    del page["Install"]
    texts, outage = list(page.values()), list(page).index("Switch a machine off")
    reader.follow("\n".join(texts[:outage]))
    reader.switch_off(1)
    reader.follow("\n".join(texts[outage:]))


@pytest.mark.full
def test_builds_and_ci_start_no_node_while_the_peers_are_down(reader):
    write_project(reader)
    home = reader.home(1)
    for name in "node.crt", "node.key":
        (home / name).unlink()
    (home / "notes/tests.py").write_text(
        "import pathlib\n"
        "from django.test import TestCase\n"
        "class Notes(TestCase):\n"
        "    def test_page(self):\n"
        "        pathlib.Path('page').write_bytes(self.client.get('/').content)\n"
    )
    reader.follow(sections(TUTORIAL)["Build images and run CI"])
    assert (home / "page").read_text() == "1: welcome\n"
    assert (home / "static/admin").is_dir()
    assert not (home / "data").exists()


@pytest.mark.full
def test_three_empty_machines_that_start_together_migrate_once(reader, folder):
    start_together(reader, folder)
    (folder / "go").touch()
    check_one_welcome(reader, NUMBERS)
    assert len((folder / "runs").read_text()) == 1


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["idle-timeout", "handover", "power-cut"])
def test_a_migration_that_loses_the_lock_commits_once(reader, folder, fault):
    if fault == "idle-timeout":
        reader.environment["LIBDQLITE_IDLE_TRANSACTION_TIMEOUT_MS"] = "5000"
    start_together(reader, folder)
    running = list(NUMBERS)
    if fault != "idle-timeout":
        reader.run(1, "dqlite-node status --data data | grep -c ' voter '", "3")
        reader.run(1, "dqlite-node status --data data | awk '$3 == \"leader\" { print $1 }' > ../leader")
        (leader,) = (number for number in NUMBERS if Lan.address(number) in (folder / "leader").read_text())
        if fault == "handover":
            reader.run(1, f"dqlite-node transfer --data data {Lan.address(leader % 3 + 1)}")
        else:
            reader.switch_off(leader)
            running.remove(leader)
    # Another machine applies the migration, while the first still believes that it has the lock.
    first = int((folder / "runs").read_text()[0])
    check_one_welcome(reader, [number for number in running if number != first])
    (folder / "go").touch()
    check_one_welcome(reader, running)
    assert len((folder / "runs").read_text()) > 1


@pytest.mark.soak
def test_a_faulty_migration_ends_gunicorn_and_commits_nothing(reader):
    write_project(reader)
    (reader.home(1) / "node.toml").write_text("")
    with (reader.home(1) / "notes/migrations/0002_welcome.py").open("a") as migration:
        migration.write("Migration.operations.append(migrations.RunSQL('DELETE FROM missing'))\n")
    reader.run(1, "! gunicorn mysite.wsgi >&2")
    assert reader.log(1).count("django.db.utils.OperationalError: no such table: missing") == 5
    assert "Booting worker" not in reader.log(1)
    tables = "from django.db import connection; print(connection.introspection.table_names())"
    reader.run(1, f"python manage.py shell --verbosity 0 -c '{tables}' 2>/dev/null", "[]")

"""Programs of other languages, unchanged. Each runs on a local file and on the cluster, and has to print the same.

What they need beside Debian's packages (tools/deps languages) comes from the languages' own registries.
"""

import glob
import os
import re
import shutil
import subprocess
import sys
import urllib.request

import pytest
from harness import Unavailable, free_address, require, retry
from harness.tools import TARGET
from programs.support import BUILD, HERE, prepare

pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("three")]

SOURCES = HERE / "languages"
# The interpreter, its program, and arguments with which it fails if it lacks SQLite.
INTERPRETERS = {
    "python": ("/usr/bin/python3", "program.py", "-c", "import sqlite3; sqlite3.connect(':memory:').enable_load_extension(True)"),
    "perl": ("perl", "program.pl", "-MDBD::SQLite", "-e1"),
    "php": ("php", "program.php", "-r", "new PDO('sqlite::memory:'); new SQLite3(':memory:');"),
    "ruby": ("ruby", "program.rb", "-rsqlite3", "-e1"),
}
# The VFS with the feature `divert`, which puts every database into the cluster.
DIVERTING = TARGET / "divert/debug/libdqlitevfs.so"
# Two want what a database in a cluster is not: one without the lock that others wait for, and one in memory.
EXPECTED_FAILURES = {"test_modifying_progress", "test_ctx_mgr_rollback_if_commit_failed"}


def compare(programs, how, *command, **environment):
    """The next arguments are the database and, unless it is preloaded, the VFS to load as an extension."""
    stub, extension = programs.stub("app"), [programs.vfs] if how == "extension" else []
    expected = programs.output(*command, "app-local", preloaded=False, **environment).replace("app-local", stub)
    assert expected and programs.output(*command, stub, *extension, preloaded=not extension, **environment) == expected


def diverted(programs, python):
    """The environment in which this Python's databases are in the cluster; tests of files alone would pass, too."""
    if not DIVERTING.exists():
        pytest.skip(f"{DIVERTING} not found: make soak-vfs builds it")
    variables = {"LD_PRELOAD": str(DIVERTING), "DQLITE_TEST_SERVERS": programs.cluster.servers()}
    code = "import sqlite3; print(sqlite3.connect(':memory:').execute('PRAGMA dqlite_status').fetchone())"
    assert "leader" in programs.run(python, "-c", code, **variables).stdout
    return programs.environment(**variables)


@pytest.mark.parametrize(("name", "how"), [*((it, "preloaded") for it in ("perl", "php", "ruby")), *((it, "extension") for it in ("python", "perl", "ruby"))])
def test_an_interpreter(programs, name, how):
    interpreter, source, *probe = INTERPRETERS[name]
    prepare(interpreter, *probe)
    compare(programs, how, interpreter, SOURCES / source)


@pytest.mark.parametrize(("how", "tags"), [("preloaded", "libsqlite3"), ("extension", "")], ids=["shared", "compiled_in"])
def test_go(programs, folder, online, how, tags):
    with online():
        prepare("go", "build", "-tags", tags, "-o", folder / "program", ".", cwd=SOURCES / "go", env={**os.environ, "CGO_ENABLED": "1", "GOFLAGS": ""})
    compare(programs, how, folder / "program")


def test_javascript(programs, online):
    require("node")
    modules = BUILD / "node/node_modules"
    modules.mkdir(parents=True, exist_ok=True)
    if not (modules / "better-sqlite3").exists():
        with online():
            prepare("npm", "install", "--no-audit", "--no-fund", "better-sqlite3@12.11.1", cwd=modules.parent)
    compare(programs, "extension", "node", SOURCES / "node/program.js", NODE_PATH=str(modules))


def test_php_in_servers_that_fork(programs, folder):
    fpm, module = glob.glob("/usr/sbin/php-fpm*"), glob.glob("/usr/lib/apache2/modules/libphp*.so")
    if not (fpm and module):
        pytest.skip("no php-fpm, or no libapache2-mod-php")
    require("cgi-fcgi", "apache2")
    address, visits = free_address(), []
    # The servers' processes are those of another user.
    folder.chmod(0o755)
    programs.stub("visits")
    script = shutil.copy(SOURCES / "visits.php", folder)

    def visit(name):
        try:
            if name == "fpm":
                page = programs.run("cgi-fcgi", "-bind", "-connect", folder / "fpm.sock", preloaded=False, SCRIPT_FILENAME=script, REQUEST_METHOD="GET").stdout
            else:
                page = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/visits.php", timeout=30).read()
            visits.append(int(page.split()[-1]))
        except (OSError, ValueError, IndexError) as error:
            raise Unavailable(repr(error)) from None

    for name, command in (("fpm", [fpm[0], "-F", "-R", "-y"]), ("apache", ["apache2", "-D", "FOREGROUND", "-f"])):
        config = folder / f"{name}.conf"
        config.write_text((SOURCES / config.name).read_text().format(folder=folder, address=address, module=module[0]))
        # Apache ends all processes of its group.
        with subprocess.Popen([*command, config], env=programs.environment(), start_new_session=True, stdin=subprocess.DEVNULL) as server:
            try:
                retry(f"an answer of {name}", lambda name=name: visit(name))
                for _ in range(3):
                    visit(name)
            finally:
                server.terminate()
    assert visits == list(range(1, 9))


def test_django_migrates_there_and_back(programs, python_with):
    """SQLite's tables are made anew for most changes."""
    manage = python_with("Django==6.1.*"), SOURCES / "project.py"
    commands = ["migrate", "createsuperuser --noinput --username a --email a@example.org", "migrate auth 0005", "migrate"]
    commands += ["dumpdata contenttypes auth.permission", "check --database default"]

    def outputs(database, preloaded):
        printed = [programs.output(*manage, *it.split(), preloaded=preloaded, DATABASE=database, DJANGO_SUPERUSER_PASSWORD="b") for it in commands]
        return [*printed, programs.output("sqlite3", database, ".schema", preloaded=preloaded)]

    found = outputs(programs.stub("django"), True)
    assert found == outputs("django-local", False) and "auth_user" in found[-1]


@pytest.mark.lasts(120)
def test_the_suite_of_pythons_sqlite3(programs):
    prepare(sys.executable, "-c", "import test.test_sqlite3")
    command = [sys.executable, "-m", "test", "-v", "test_sqlite3"]
    done = subprocess.run(command, env=diverted(programs, sys.executable), capture_output=True, text=True, timeout=1200)
    text = done.stdout + done.stderr
    assert re.search(r"^Ran \d+ tests", text, re.M), text[-1500:]
    assert set(re.findall(r"^(?:ERROR|FAIL): (\w+)", text, re.M)) <= EXPECTED_FAILURES, text[-1500:]


@pytest.mark.lasts(300)
def test_the_suite_of_sqlalchemys_dialect(programs, python_with, online):
    """Tests that fail on the cluster fail on files, too."""
    release = "2.1.9"
    # The last two read the package with its tests.
    python, tests = python_with(f"SQLAlchemy=={release}", "pytest==8.*", "setuptools==80.*", "cython"), BUILD / f"sqlalchemy-{release}"
    if not tests.exists():
        with online():
            prepare(python, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", ":all:", "--no-build-isolation", "-d", BUILD, f"SQLAlchemy=={release}")
        prepare("tar", "-xzf", f"{tests}.tar.gz", "-C", BUILD)

    def results(environment):
        command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--db", "sqlite_file", "test/dialect/sqlite", "test/dialect/test_suite.py"]
        done = subprocess.run(command, env=environment, cwd=tests, capture_output=True, text=True, timeout=1200)
        passed = re.search(r"(\d+) passed", done.stdout)
        assert passed, (done.stdout + done.stderr)[-1500:]
        return int(passed[1]), set(re.findall(r"^(?:FAILED|ERROR) (\S+)", done.stdout, re.M))

    (passed_on_files, failed_on_files), (passed, failed) = map(results, (programs.environment(preloaded=False), diverted(programs, python)))
    assert failed <= failed_on_files and passed >= passed_on_files

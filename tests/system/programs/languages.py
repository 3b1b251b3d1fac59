"""Programs of other languages, unchanged. Each runs on a local file and on the cluster, and has to print the same.

What they need beside Debian's packages (tools/deps languages) comes from the languages' own registries, into target/programs.
"""
import glob
import os
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.request

import nodes

HERE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "languages")


class Missing(Exception):
    """Something that a part needs is not on this machine."""


class Wrong(Exception):
    pass


def need(program):
    found = shutil.which(program)
    if not found:
        raise Missing(f"no {program}")
    return found


def must(argv, **more):
    done = subprocess.run(argv, capture_output=True, text=True, **more)
    if done.returncode:
        raise Missing(f"{' '.join(argv)}: {(done.stderr or done.stdout).strip()[-300:]}")
    return done.stdout


class Languages:
    """`programs` runs commands and makes stubs; `build` is a folder that stays."""

    def __init__(self, programs, build):
        self.programs, self.build = programs, build
        os.makedirs(build, exist_ok=True)

    def parts(self):
        return [(name, getattr(self, name)) for name in ("extensions", "perl", "php", "web", "ruby", "go", "go_compiled_in", "node", "django", "sqlalchemy")]

    def compare(self, name, argv, extension=(), **environment):
        """Runs a program with the name of a database as its next argument."""
        said = []
        for database, more, preloaded in ((f"{name}-local", (), False), (self.programs.stub(name), extension, not extension)):
            ran = self.programs.run([*argv, database, *more], preloaded, **environment)
            if ran.returncode or ran.stderr:
                raise Wrong(f"{database}: {ran.stderr.strip()[-1000:] or f'exit status {ran.returncode}'}")
            said.append(ran.stdout.replace(database, "DATABASE"))
        if said[0] != said[1] or not said[0]:
            raise Wrong(f"on a file:\n{said[0]}on the cluster:\n{said[1]}")
        return f"{len(said[0].splitlines())} lines are equal"

    def extensions(self):
        """As if these had SQLite compiled in: nothing is preloaded."""
        must(["/usr/bin/python3", "-c", "import sqlite3; sqlite3.connect(':memory:').enable_load_extension(True)"])
        for name, argv in (("python", ["/usr/bin/python3", f"{HERE}/program.py"]), ("perl", [need("perl"), f"{HERE}/program.pl"]),
                           ("ruby", [need("ruby"), f"{HERE}/program.rb"])):
            self.compare(f"{name}-extension", argv, [self.programs.options.vfs])
        return "Python, Perl and Ruby load the library"

    def perl(self):
        must([need("perl"), "-MDBD::SQLite", "-e1"])
        return self.compare("perl", ["perl", f"{HERE}/program.pl"])

    def php(self):
        must([need("php"), "-r", "new PDO('sqlite::memory:'); new SQLite3(':memory:');"])
        return self.compare("php", ["php", f"{HERE}/program.php"])

    def web(self):
        """PHP in servers whose processes are forked: PHP-FPM and Apache."""
        fpm, module = glob.glob("/usr/sbin/php-fpm*"), glob.glob("/usr/lib/apache2/modules/libphp*.so")
        if not (fpm and module):
            raise Missing("no php-fpm, or no libapache2-mod-php")
        address, said = nodes.free_address(), []
        with tempfile.TemporaryDirectory(prefix="dqlite-web-") as folder:
            # The servers' processes are those of another user.
            os.chmod(folder, 0o755)
            shutil.copy(self.programs.stub("visits"), folder)
            shutil.copy(f"{HERE}/visits.php", folder)
            variables = {**os.environ, "SCRIPT_FILENAME": f"{folder}/visits.php", "REQUEST_METHOD": "GET"}
            servers = (
                ("fpm", [fpm[0], "-F", "-R", "-y"],
                 lambda: must([need("cgi-fcgi"), "-bind", "-connect", f"{folder}/fpm.sock"], env=variables, stdin=subprocess.DEVNULL, timeout=30)),
                ("apache", [need("apache2"), "-D", "FOREGROUND", "-f"],
                 lambda: urllib.request.urlopen(f"http://{address}/visits.php", timeout=30).read().decode()))
            for name, command, ask in servers:
                with open(f"{HERE}/{name}.conf") as template, open(f"{folder}/{name}.conf", "w") as out:
                    out.write(template.read().format(folder=folder, address=address, module=module[0]))
                # Apache ends all processes of its group.
                server = subprocess.Popen([*command, f"{folder}/{name}.conf"], env=self.programs.environment(), start_new_session=True,
                                          stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
                try:
                    self.programs.three.until(f"an answer of {name}", 20, lambda: self.visit(ask, said))
                    for _ in range(3):
                        self.visit(ask, said)
                finally:
                    server.terminate()
                    server.wait()
        if said != list(range(1, 9)):
            raise Wrong(f"visits 1 to 8 expected, found {said}")
        return "8 visits"

    @staticmethod
    def visit(ask, said):
        try:
            said.append(int(ask().split()[-1]))
            return True
        except (OSError, ValueError, IndexError, Missing):
            return False

    def ruby(self):
        must([need("ruby"), "-rsqlite3", "-e1"])
        return self.compare("ruby", ["ruby", f"{HERE}/program.rb"])

    def build_go(self, name, *options):
        program = os.path.join(self.build, name)
        must([need("go"), "build", *options, "-o", program, "."], cwd=f"{HERE}/go", env={**os.environ, "CGO_ENABLED": "1", "GOFLAGS": ""})
        return program

    def go(self):
        return self.compare("go", [self.build_go("go-shared", "-tags", "libsqlite3")])

    def go_compiled_in(self):
        return self.compare("go_compiled_in", [self.build_go("go-static")], [self.programs.options.vfs])

    def node(self):
        folder = os.path.join(self.build, "node")
        os.makedirs(folder, exist_ok=True)
        if not os.path.exists(f"{folder}/node_modules/better-sqlite3"):
            must([need("npm"), "install", "--no-audit", "--no-fund", "better-sqlite3@12.11.1"], cwd=folder)
        return self.compare("node", [need("node"), f"{HERE}/node/program.js"], [self.programs.options.vfs], NODE_PATH=f"{folder}/node_modules")

    def python(self, *packages):
        """The Python of an environment that has these packages."""
        folder = os.path.join(self.build, "python")
        python = os.path.join(folder, "bin", "python")
        if not os.path.exists(python):
            must([sys.executable, "-m", "venv", folder])
        must([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *packages])
        return python

    def django(self):
        """The tables of Django's own applications, there and back: SQLite's are made anew for most changes."""
        python, said = self.python("Django==5.2.*"), []
        for database, preloaded in (("django-local", False), (self.programs.stub("django"), True)):
            for command in (["migrate"], ["createsuperuser", "--noinput", "--username", "a", "--email", "a@example.org"],
                            ["migrate", "auth", "0005"], ["migrate"], ["dumpdata", "contenttypes", "auth.permission"], ["check", "--database", "default"]):
                ran = self.programs.run([python, f"{HERE}/project.py", *command], preloaded, DATABASE=database, DJANGO_SUPERUSER_PASSWORD="b")
                if ran.returncode or ran.stderr:
                    raise Wrong(f"{database}: {' '.join(command)}: {ran.stderr.strip()[-1000:]}")
                said.append(ran.stdout)
            said.append(self.programs.run(["sqlite3", database, ".schema"], preloaded).stdout)
        half = len(said) // 2
        if said[:half] != said[half:] or "auth_user" not in said[-1]:
            raise Wrong(f"on a file:\n{said[:half]}\non the cluster:\n{said[half:]}")
        return f"{said[0].count(' OK')} migrations, equal schemas"

    def sqlalchemy(self):
        """SQLAlchemy's tests of its dialect for SQLite: those that fail on the cluster fail on files, too."""
        if not self.programs.options.divert:
            raise Missing("no --divert")
        release = "2.1.9"
        # The last two read the package with its tests.
        python = self.python(f"SQLAlchemy=={release}", "pytest==8.*", "setuptools==80.*", "cython")
        tests = os.path.join(self.build, f"sqlalchemy-{release}")
        if not os.path.exists(tests):
            must([python, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", ":all:", "--no-build-isolation", "-d", self.build,
                  f"SQLAlchemy=={release}"])
            must(["tar", "-xzf", f"{self.build}/sqlalchemy-{release}.tar.gz", "-C", self.build])
        argv = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--db", "sqlite_file", "test/dialect/sqlite", "test/dialect/test_suite.py"]
        results = []
        for environment in (None, self.programs.diverted(python)):
            ran = subprocess.run(argv, env=environment, cwd=tests, capture_output=True, text=True, timeout=1200)
            count = re.search(r"(\d+) passed", ran.stdout)
            if not count:
                raise Wrong(f"no test passed: {(ran.stdout + ran.stderr)[-1500:]}")
            results.append((int(count[1]), set(re.findall(r"^(?:FAILED|ERROR) (\S+)", ran.stdout, re.M))))
        (passed, failed), (there, more) = results
        if more - failed or there < passed:
            raise Wrong(f"{there} of {passed} pass; these fail on the cluster alone: {sorted(more - failed)[:10]}")
        return f"{there} tests pass, as many as on files"

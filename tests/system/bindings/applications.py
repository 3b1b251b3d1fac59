"""How the applications in django_site/ and drizzle/ are installed, started and migrated."""

import shutil
from pathlib import Path

from bindings import npm
from harness import Missing
from python_packages import TARGET, install

HERE = Path(__file__).parent


class Django:
    """Under gunicorn with four workers. `packages` is the folder with the installed wheel."""

    def __init__(self, packages, options):
        self.folder, self._options, self._programs = HERE / "django_site", options, install(["django==6.1.4", "gunicorn==27.0.1"])
        if not (self._programs / "gunicorn").exists():
            raise Missing("Django and gunicorn cannot be installed")
        self.environment = {
            "PATH": f"{packages}/bin:{self._programs}:/usr/bin:/bin",
            "PYTHONPATH": str(packages),
            "PYTHONPYCACHEPREFIX": str(TARGET / "tools/pycache"),
        }

    def command(self, address):
        # A wait for the write lock and a failover can together exceed the default of 30 s.
        return ["gunicorn", "--workers=4", "--timeout=90", "--no-control-socket", f"--bind={address}", *self._options, "wsgi"]

    def create_table(self, site):
        site.run("python", "manage.py", "migrate", "notes", "0001")

    def rebuild_table(self, site):
        site.run("python", "manage.py", "migrate")


class Drizzle:
    """With better-sqlite3. drizzle-kit generates two migrations; a script applies the first, and drizzle-kit the second."""

    def __init__(self, folder, loadable, program):
        self.folder = folder / "drizzle"
        self.environment = npm.install(self.folder, loadable, program, HERE / "drizzle")
        shutil.copytree(HERE / "drizzle", self.folder, dirs_exist_ok=True)

    def command(self, address):
        return ["node", "server.js", address]

    def create_table(self, site):
        site.run("drizzle-kit", "generate")
        site.run("node", "migrate.js")

    def rebuild_table(self, site):
        schema = self.folder / "schema.js"
        schema.write_text(schema.read_text().replace("text()", "text().notNull()"))
        site.run("drizzle-kit", "generate")
        site.run("node", "--import", "./kit.js", "node_modules/.bin/drizzle-kit", "migrate")

"""Stubs as people save them, and what programs do to their database file."""

import os
import shutil
import sys

from harness import free_address
from programs.behaviour.support import PRELUDE, Case

CREATE = "print(attempt(lambda: connect().execute('CREATE TABLE t(a)')))"
REFUSED = "unable to open database file"


class Stubs(Case):
    def test_each_way_to_save_a_stub_opens_the_same_database(self):
        self.client().execute("CREATE TABLE t(a)")
        url = self.url
        contents = [
            f"{url}\r\n",
            f"{url}\n# production\n",
            f"{url}  # see docs/a?b\n",
            f"{url}\n#{url}-old\n",
            f"{url} ?stale=100\n",
            f"{url[:-1]}%{ord(url[-1]):x}\n",
            f"# caf\xe9\n\n {url}\n".encode("latin-1"),
            f"\ufeff{url}\r\n",
            f"{url}\r\n".encode("utf-16"),
            f"{url}\r\n".encode("utf-16-be"),
            url.replace("dqlite", "DQLITE"),
        ]
        stubs = [self.stub(content, f"{at}.db") for at, content in enumerate(contents)]
        code = "print(*(one(connect(name), 'SELECT count(*) FROM sqlite_master') for name in sys.argv[1:]))"
        self.assertEqual(self.python(code, *stubs), (" ".join("1" * len(stubs)), ""))

    def test_a_faulty_stub_is_refused_with_the_cause(self):
        for content, cause in [
            (f"# {self.url}\n", "only comments"),
            (f"{self.url}\n{self.url}2\n", "a second one"),
            (f"'{self.url}'\n", "found something else"),
            (f"# {'long ' * 120}\n{self.url}\n", "at most 511 bytes"),
        ]:
            out, err = self.python(CREATE, self.stub(content))
            self.assertEqual(out, REFUSED)
            self.assertIn(cause, err)

    def test_no_other_database_opens_in_place_of_one_with_an_escape_or_a_comment_in_its_name(self):
        code = "print(attempt(lambda: one(connect(), 'SELECT count(*) FROM t')))"
        for suffix, escaped in [("%20a", "%2520a"), (" #1", "%20%231"), ("#2", "%232")]:
            self.client(self.name + suffix).execute("CREATE TABLE t(a)")
            out, err = self.python(code, self.stub(self.url + suffix))
            self.assertEqual((out, escaped in err), ("ok", False) if suffix == "#2" else (REFUSED, True), err)
            self.assertEqual(self.python(code, self.stub(self.url + escaped)), ("ok", ""))
        self.client(self.name + " a").execute("CREATE TABLE u(a)")
        out, err = self.python(CREATE, self.stub(self.url + "%20a"))
        self.assertEqual(out, REFUSED)
        spelled = "".join(f"%{byte:02X}" for byte in f"{self.name} a".encode())
        self.assertIn(spelled, err)
        self.assertEqual(self.python(CREATE, self.stub(self.url.replace(self.name, spelled))), ("ok", ""))

    def test_a_url_in_a_comment_is_not_opened(self):
        self.client(self.name + "-old").execute("CREATE TABLE t(a)")
        self.assertEqual(self.python(CREATE, self.stub(f"{self.url}\n# {self.url}-old\n")), ("ok", ""))

    def test_comments_and_escapes_work_with_a_client_certificate(self):
        for whom in [["127.0.0.1"], ["--client", "shop", "--database", "my shop"]]:
            self.finish(self.start(self.node_program, "certificate", "--dir", "certs", *whom))
        address, certs = free_address(), self.folder / "certs"
        with self.serve(self.folder / "node", address, "--new-cluster", f"--cert={certs}/1.crt", f"--key={certs}/1.key"):
            stub = self.stub(f"dqlite://{address}/my%20shop # production\n")
            self.assertEqual(self.python(CREATE, stub, DQLITE_CERT="certs/shop.crt", DQLITE_KEY="certs/shop.key"), ("ok", ""))

    def test_a_stub_works_in_a_folder_whose_name_is_no_utf8(self):
        folder = os.fsdecode(b"caf\xe9")
        (self.folder / folder).mkdir()
        self.assertEqual(self.python(CREATE, self.stub(name=f"{folder}/app.db")), ("ok", ""))
        self.assertEqual(self.client().query("SELECT count(*) FROM t"), [[0]])

    def test_a_read_only_stub_refuses_writes(self):
        self.client().execute("CREATE TABLE u(a)")
        code = CREATE + "; db = connect(); db.execute('CREATE TEMP TABLE x AS SELECT * FROM u'); print(one(db, 'SELECT count(*) FROM u'))"
        self.assertEqual(self.python(code, self.stub(self.url + "?mode=ro")), ("attempt to write a readonly database\n0", ""))


class Places(Case):
    def test_no_local_database_is_created_where_a_stub_was_deleted_or_emptied(self):
        for damage in ["os.remove(sys.argv[1])", "open(sys.argv[1], 'w').close()"]:
            said = [self.python(f"connect().close(); {damage}; {CREATE}", self.stub()), self.python(CREATE, "app.db")]
            for out, err in said:
                self.assertEqual(out, REFUSED)
                self.assertIn(".app.db.dqlite", err)
        shutil.copy(self.folder / ".app.db.dqlite", self.folder / "app.db")
        self.assertEqual(self.python(CREATE, "app.db"), ("ok", ""))
        for name in ["app.db", ".app.db.dqlite"]:
            (self.folder / name).unlink()
        self.assertEqual(self.python(CREATE, "app.db"), ("ok", ""), "on purpose")

    def test_a_marker_that_the_program_cannot_read_guards_too(self):
        self.python("connect().close(); os.remove('app.db'); os.chmod('.app.db.dqlite', 0)", self.stub())
        plain = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
        if plain and (not shutil.which("setpriv") or self.start(*plain, "true").wait()):
            self.skipTest("root cannot give up its right to read all files")
        out, err = self.finish(self.start(*plain, self.launcher, sys.executable, "-c", PRELUDE + CREATE, "app.db"))
        self.assertEqual(out, REFUSED)
        self.assertIn("this was a stub", err)

    def test_a_process_remembers_a_stub_whose_folder_it_has_replaced(self):
        (self.folder / "db").mkdir()
        code = f"import shutil; connect().close(); shutil.rmtree('db'); os.mkdir('db'); {CREATE}"
        out, err = self.python(code, self.stub(name="db/app.db"))
        self.assertEqual(out, REFUSED)
        self.assertIn("this was a stub", err)

    def test_a_link_to_a_stub_is_guarded_too(self):
        (self.folder / "link.db").symlink_to(self.stub())
        self.assertEqual(self.python("connect().close(); os.remove('link.db')", "link.db"), ("", ""))
        self.assertEqual(self.python(CREATE, "link.db")[0], REFUSED)

    def test_a_stub_that_is_moved_away_during_an_outage_does_not_become_local(self):
        code = f"print(attempt(connect)); os.rename('app.db', 'app.db.damaged'); {CREATE}"
        out, err = self.python(code, self.stub(f"dqlite://{free_address()}/app?connect=1000"))
        self.assertEqual(out, f"{REFUSED}\n{REFUSED}")
        self.assertRegex(err, "(?s)no leader found.*this was a stub")

    def test_an_open_waits_for_a_cluster_that_starts_later(self):
        address = free_address()
        program = self.start_python(f"print(flush=True); {CREATE}", self.stub(f"dqlite://{address}/app?connect=forever"))
        program.stdout.readline()
        with self.serve(self.folder / "node", address, "--new-cluster"):
            self.assertEqual(self.finish(program)[0], "ok")

    def test_a_database_that_was_put_in_place_of_a_stub_is_refused(self):
        compact = """connect().executescript("CREATE TABLE u(a); VACUUM INTO 'new.db'"); os.rename('new.db', 'app.db')"""
        for out, err in [self.python(f"{compact}; {CREATE}", self.stub()), self.python(CREATE, "app.db")]:
            self.assertEqual(out, REFUSED)
            self.assertRegex(err, "this was a stub.*dqlite-node load --replace.*.app.db.dqlite")
        marker = (self.folder / ".app.db.dqlite").rename(self.folder / "marker")
        self.assertEqual(self.python(CREATE, "app.db"), ("ok", ""), "on purpose")
        self.finish(self.start(self.node_program, "load", "--replace", "--servers", self.address, self.name, "app.db"))
        marker.rename(self.folder / "app.db")
        self.assertEqual(self.python(CREATE, "app.db"), ("table t already exists", ""))

    def test_a_copy_beside_a_stub_is_refused_until_it_has_a_comment(self):
        self.python("connect()", self.stub())
        self.python("connect()", self.stub(self.url + "-tenant", "tenant.db"))
        for edit, copy in [("", "app.db.trial"), ("", "tenant.db"), ("?wait=5", "edited.db")]:
            shutil.copy(self.folder / self.stub(self.url + edit + "\n"), self.folder / copy)
            for _ in range(2):
                out, err = self.python(CREATE, copy)
                self.assertEqual(out, REFUSED)
                self.assertRegex(err, 'a copy of the stub ".*/app.db"')
        self.assertEqual(self.python(CREATE, "app.db")[0], "ok")
        self.assertEqual(self.python(CREATE, self.stub(f"{self.url}\n# twin", "app.db.trial")), ("table t already exists", ""))

    def test_a_copy_beside_a_link_to_a_stub_is_refused(self):
        (self.folder / "shared").mkdir()
        (self.folder / "app.db").symlink_to(self.stub(name="shared/stub"))
        self.assertEqual(self.python(CREATE, "app.db"), ("ok", ""))
        shutil.copy(self.folder / "app.db", self.folder / "app.db.trial")
        out, err = self.python(CREATE, "app.db.trial")
        self.assertEqual(out, REFUSED)
        self.assertRegex(err, 'a copy of the stub ".*/app.db"')
        self.assertEqual(self.python(CREATE, "app.db")[0], "table t already exists")

    def test_a_stub_opens_through_links_and_after_a_rename(self):
        self.python("connect()", self.stub())
        (self.folder / "soft.db").symlink_to("app.db")
        os.link(self.folder / "app.db", self.folder / "hard.db")
        code = "connect('soft.db'); connect('hard.db'); os.remove('hard.db'); os.rename('app.db', 'new.db'); "
        self.assertEqual(self.python(code + CREATE, "new.db"), ("ok", ""))

    def test_a_copy_of_a_stub_is_reported_as_no_backup(self):
        self.assertEqual(self.python("connect()", self.stub())[1], "")
        shutil.copy(self.folder / "app.db", self.folder / "app.db.bak")
        self.assertEqual(self.python("connect(); connect()", "app.db")[1].count("Neither is a backup"), 1)
        (self.folder / "backups").mkdir()
        (self.folder / "app.db.bak").rename(self.folder / "backups/app.db")
        self.assertIn("Neither is a backup", self.python("connect(); connect('backups/app.db')", "app.db")[1])

#!/usr/bin/env python3
"""A skip is reported, listed by tools/check, and a failure in CI unless it is allowed."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
ALLOWED = ("security advisories", "their database cannot be fetched")
UNLISTED = ("a test", "no tool")


class Skips(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def start(self, *command, ci="", **variables):
        environment = {**os.environ, "CI": ci, "DQLITE_TEST_NO_SKIPS": "", "DQLITE_TEST_SKIPS": str(self.folder / "skips"), **variables}
        return subprocess.run(command, env=environment, cwd=HERE, capture_output=True, text=True, check=False)

    def test_only_an_unlisted_skip_in_ci_fails(self):
        python = (sys.executable, "-Bc", "import harness, sys; harness.skip(*sys.argv[1:])")
        for command in ((ROOT / "tools/skip",), python):
            for ci, words, status in (("", UNLISTED, 0), ("true", ALLOWED, 0), ("true", (ALLOWED[0], "another reason"), 1), ("true", UNLISTED, 1)):
                done = self.start(*command, *words, ci=ci)
                self.assertEqual(done.returncode, status, (command, ci, words))
                self.assertIn(f"SKIPPED {words[0]}: {words[1]}", done.stderr)

    def test_a_release_accepts_no_skip(self):
        for ci in "", "true":
            self.assertEqual(self.start(ROOT / "tools/skip", *ALLOWED, ci=ci, DQLITE_TEST_NO_SKIPS="1").returncode, 1)

    def test_check_lists_skips_and_fails_even_if_the_part_ignores_the_status(self):
        make = self.folder / "make"
        make.write_text("#!/bin/sh\ntools/skip 'a test' 'no tool' 2>/dev/null || true\n")
        make.chmod(0o755)
        for ci, status in (("", 0), ("true", 1)):
            done = self.start(ROOT / "tools/check", "check", "part", ci=ci, MAKE=str(make), CARGO_TARGET_DIR=str(self.folder))
            self.assertEqual(done.returncode, status)
            self.assertRegex(done.stdout, r"=== skipped: 1\npart +a test: no tool")

    def test_check_shows_the_last_line_of_a_running_part(self):
        make = self.folder / "make"
        output = self.folder / "output"
        make.write_text(f"#!/bin/sh\necho '  Compiling a'\ntimeout 120 sh -c 'until grep -q Compiling {output}; do sleep 1; done'\n")
        make.chmod(0o755)
        done = self.start("sh", "-c", f"'{ROOT}/tools/check' check part >{output}", MAKE=str(make), CARGO_TARGET_DIR=str(self.folder))
        self.assertEqual(done.returncode, 0)
        self.assertRegex(output.read_text(), r"\.\.\. \d+ s, part: Compiling a\n")


unittest.main()

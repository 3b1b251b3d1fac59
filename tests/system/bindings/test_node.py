"""The Node.js package, installed outside the checkout, and its guide."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from bindings import npm
from harness import ROOT, Process, free_address

HERE = Path(__file__).parent
FIRST_EXAMPLE, *OTHER_EXAMPLES = re.findall(r"```js\n(.*?)```", (ROOT / "docs/nodejs.md").read_text(), re.DOTALL)


@pytest.fixture(scope="session")
def environment(build_folder, loadable, program_path):
    return npm.install(build_folder / "npm", loadable, program_path, ROOT / "bindings/node")


@pytest.fixture
def run(environment, build_folder, folder):
    (folder / "node_modules").symlink_to(build_folder / "npm/node_modules")

    def run(*command):
        done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=600, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


@pytest.mark.parametrize("binding", ["node:sqlite", "better-sqlite3"])
def test_the_api(run, folder, binding):
    shutil.copy(HERE / "node/api.mjs", folder)
    output = run("node", "--test-reporter=tap", "api.mjs", binding, *(free_address() for _ in range(4)))
    assert re.search(r"# pass [1-9]\d*\n# fail 0", output)


def test_the_first_example_with_a_backup_and_a_restore(run, environment, folder):
    (folder / "once.mjs").write_text(FIRST_EXAMPLE)
    assert run("node", "once.mjs") == "1\n"

    (folder / "stay.mjs").write_text(f"{FIRST_EXAMPLE}console.log('written'); process.stdin.resume();")
    section = (ROOT / "docs/embedding.md").read_text().split("## Back up and restore")[1]
    with Process(["node", "stay.mjs"], environment, folder / "stay.log", folder) as program:
        program.wait_for("written")
        run("sh", "-ec", re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0])

    (folder / "once.mjs").write_text(FIRST_EXAMPLE.replace('"data"', '"restored"'))
    assert run("node", "once.mjs") == "3\n"


def test_the_other_examples_are_code_that_is_tested():
    tested = "".join(path.read_text() for path in HERE.glob("drizzle/*.js"))
    assert OTHER_EXAMPLES
    assert [example for example in OTHER_EXAMPLES if example not in tested] == []

"""The Node.js package, installed outside the checkout, and its guide."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from bindings import npm
from harness import ROOT, Process, free_address

HERE = Path(__file__).parent
FIRST_EXAMPLE, *OTHER_EXAMPLES = re.findall(r"```js\n(.*?)```", (ROOT / "docs/coding/nodejs.md").read_text(), re.DOTALL)


def run(environment, folder, *command):
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def check_the_api(environment, folder, binding):
    shutil.copytree(HERE / "node", folder)
    output = run(environment, folder, "node", "--test-reporter=tap", "api.mjs", binding, *(free_address() for _ in range(4)))
    assert re.search(r"# pass [1-9]\d*\n# fail 0", output)


def check_the_first_example_with_a_restore(environment, folder):
    (folder / "once.mjs").write_text(FIRST_EXAMPLE)
    assert run(environment, folder, "node", "once.mjs") == "1\n"

    (folder / "stay.mjs").write_text(f"{FIRST_EXAMPLE}console.log('written'); process.stdin.resume();")
    section = (ROOT / "docs/coding/embedding.md").read_text().split("## Back up and restore")[1]
    with Process(["node", "stay.mjs"], environment, folder / "stay.log", folder) as program:
        program.wait_for("written")
        run(environment, folder, "sh", "-ec", re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0])

    (folder / "once.mjs").write_text(FIRST_EXAMPLE.replace('"data"', '"restored"'))
    assert run(environment, folder, "node", "once.mjs") == "3\n"


@pytest.mark.lasts(50)
def test_the_installed_package_works_with_both_bindings(online, folder, loadable, program_path):
    """One scenario, since the installation takes most of the time."""
    project = folder / "project"
    with online():
        environment = npm.install(project, loadable, program_path, ROOT / "bindings/node")
    check_the_first_example_with_a_restore(environment, project)
    check_the_api(environment, project / "built-in", "node:sqlite")
    check_the_api(environment, project / "better", "better-sqlite3")


def test_the_other_examples_are_code_that_is_tested():
    tested = "".join(path.read_text() for path in HERE.glob("drizzle/*.js"))
    assert OTHER_EXAMPLES
    assert [example for example in OTHER_EXAMPLES if example not in tested] == []

"""The manual's steps for Juju and MicroK8s, with a go-dqlite program in their place."""

import os
import re
import shutil
import subprocess

import pytest
from harness import ROOT, free_address, require
from manual.pages import section


@pytest.mark.soak
@pytest.mark.special_build("make musl-test")
def test_juju_flags(pytestconfig, folder, online):
    require("go")
    require("musl-gcc")
    dist, source, deps = ROOT / pytestconfig.option.musl, folder / "source", folder / "deps"
    shutil.copytree(ROOT / "examples/go", source)
    text = (source / "main.go").read_text()
    for shown, here in [("127.0.0.1:9002", free_address()), ("go-data", str(folder / "data"))]:
        assert shown in text
        text = text.replace(shown, here)
    (source / "main.go").write_text(text)

    # As Juju's folder, but with empty archives for the C library and for what only that needs.
    (deps / "include").mkdir(parents=True)
    shutil.copy(dist / "sqlite/libsqlite3.a", deps)
    shutil.copy(dist / "sqlite/sqlite3.h", deps / "include")
    for name in "dqlite", "uv", "lz4":
        (deps / f"lib{name}.a").write_text("!<arch>\n")

    _, *steps = re.findall(r"```sh\n(.*?)```", section("docs/start/migrating.md", "Juju and MicroK8s"), re.S)
    script = "".join(steps)
    assert "-luv -ldqlite -llz4 -lsqlite3 -Wl,-z,stack-size=1048576" in script
    environment = {**os.environ, "musl": str(dist), "deps": str(deps), "program": "app", "GOTOOLCHAIN": "local"}
    with online():
        subprocess.run(["sh", "-ec", script], cwd=source, env=environment, timeout=900, check=True)

    headers = subprocess.check_output(["readelf", "--wide", "--program-headers", source / "app"], text=True)
    assert "INTERP" not in headers and re.search("GNU_STACK.* 0x100000 ", headers), headers
    for count in 1, 2:
        assert subprocess.check_output([source / "app"], text=True, timeout=120) == f"runs so far: {count}\n"

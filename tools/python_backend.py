"""The build backend (PEP 517) of the Python package: with it `pip install` runs `make wheel`.

`pip install --config-settings profile=dev` builds without optimisation, and `sqlite=bundled` compiles SQLite into dqlite-node.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tarball import write_tarball

ROOT = Path(__file__).resolve().parent.parent
SOURCES = ROOT / "bindings/python"
NAME = "dqlite_embed"
# The variables of make that pip can set. The first value is the default.
SETTINGS = {"profile": ["release", "quick", "dev"], "sqlite": ["system", "bundled"]}
# What `make wheel` reads.
SOURCE_PATHS = "Cargo.lock Cargo.toml LICENSE Makefile README.md bindings/python build.rs crates debian/notices mk pyproject.toml src tools".split()


def build_wheel(wheel_directory: str, config_settings: dict[str, str] | None = None, metadata_directory: str | None = None) -> str:
    variables = make_variables(config_settings or {})
    make = shutil.which("gmake") or "make"
    require_tools(make)
    # These would be meant for the build that has called pip.
    environment = {name: value for name, value in os.environ.items() if name not in ("ARCH", "MAKEFLAGS", "MAKELEVEL")}
    with tempfile.TemporaryDirectory() as folder:
        if subprocess.call([make, "wheel", f"DIST={folder}", *variables], cwd=ROOT, env=environment) != 0:
            sys.exit("dqlite-embed: `make wheel` failed; its messages are above")
        (wheel,) = Path(folder).glob("*.whl")
        shutil.copy(wheel, wheel_directory)
    return wheel.name


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: dict[str, str] | None = None) -> str:
    """Without this, pip would compile everything to learn the version."""
    folder = Path(metadata_directory, f"{NAME}-{version()}.dist-info")
    folder.mkdir(exist_ok=True)
    (folder / "METADATA").write_text(metadata(), "utf-8")
    return folder.name


def build_sdist(sdist_directory: str, config_settings: dict[str, str] | None = None) -> str:
    stem, names = f"{NAME}-{version()}", source_files()
    files = {name: (ROOT / name).read_bytes() for name in names}
    # Only a wheel has the code of other crates, and so their licences.
    files["PKG-INFO"] = metadata().replace("License-File: crates.txt", "Dynamic: License-File").encode()
    write_tarball(Path(sdist_directory, f"{stem}.tar.gz"), stem, files, {name for name in names if os.access(ROOT / name, os.X_OK)})
    return f"{stem}.tar.gz"


def version() -> str:
    return subprocess.check_output([ROOT / "tools/version", "packages"], text=True).strip()


def metadata() -> str:
    return f"""Metadata-Version: 2.4
Name: dqlite-embed
Version: {version()}
Summary: SQLite, replicated with Raft, inside a Python program
Requires-Python: >=3.15
License: Apache-2.0
License-File: LICENSE
License-File: crates.txt
Classifier: Typing :: Typed
Description-Content-Type: text/markdown

{(SOURCES / "README.md").read_text("utf-8")}"""


def make_variables(settings: dict[str, str]) -> list[str]:
    """Other settings are ignored: pip gives the same ones to all packages."""
    variables = []
    for name, values in SETTINGS.items():
        if (value := settings.get(name, values[0])) not in values:
            sys.exit(f"dqlite-embed: {name}: expected {' or '.join(values)}, found {value!r}")
        variables.append(f"{name.upper()}={value}")
    return variables


def require_tools(make: str) -> None:
    """Unlike tools/deps, this installs nothing."""
    chosen = {"CARGO": "cargo", "CC": "cc", "PROTOC": "protoc"}
    tools = [make, "bash", *(tool for variable, tool in chosen.items() if variable not in os.environ)]
    if missing := [tool for tool in tools if not shutil.which(tool)]:
        sys.exit(
            f"dqlite-embed: not found: {', '.join(missing)}. Install a wheel, or the build tools: Rust (https://rustup.rs), "
            "and on Debian build-essential, pkg-config, protobuf-compiler and libsqlite3-dev"
        )


def source_files() -> list[str]:
    if (ROOT / ".git").exists():
        listed = subprocess.check_output(["git", "ls-files", "-z", *SOURCE_PATHS], cwd=ROOT, text=True)
        paths = [ROOT / name for name in listed.split("\0")]
    else:
        paths = [path for name in SOURCE_PATHS for path in (ROOT / name, *(ROOT / name).rglob("*"))]
    return sorted(str(path.relative_to(ROOT)) for path in paths if path.is_file() and path.suffix != ".pyc")

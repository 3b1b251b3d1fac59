"""Installs the Node.js package as a user would."""

import subprocess

import node_packages
from harness import ROOT, Missing


def install(folder, loadable, program, dependencies):
    """Installs it into a new folder, beside the packages that the project `dependencies` locks. Returns an environment for Node.js."""
    path, modules = node_packages.search_path(), node_packages.install(dependencies)
    if not path:
        raise Missing("neither Node.js 26 with npm nor micromamba was found")
    if not modules.exists():
        raise Missing("the npm packages cannot be installed")
    environment = {"PATH": f"{folder}/node_modules/.bin:{path}", "HOME": str(folder)}
    folder.mkdir()
    package = subprocess.check_output([ROOT / "tools/npm-package", "--store", loadable, program, loadable.with_name("crates.txt"), folder], text=True)
    subprocess.run(["npm", "install", "--offline", "--no-audit", "--no-update-notifier", "--prefix", folder, package.strip()], env=environment, check=True)
    for entry in [*modules.glob("[!.]*"), *modules.glob(".bin/*")]:
        (folder / entry.relative_to(modules.parent)).symlink_to(entry)
    return environment

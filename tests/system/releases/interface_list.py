"""The list of the last release's interfaces, which `make release` writes anew.

Its first line names the release, and each other line is `KIND NAME`. To withdraw an interface, keep its line, and append a tab and its name.
The changelog's newest section must have that name in backticks, under "Before you upgrade".
"""

import re
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class InterfaceList:
    release: str
    kept: set[str]
    # The name by which the changelog calls each line.
    withdrawn: dict[str, str]

    def missing(self, offered: set[str], changelog: str) -> list[str]:
        """What has gone without an upgrade step, each with its remedy."""
        newest = changelog.split("\n## ")[1]
        steps = re.split(r"\n(?=[A-Z].*:\n)", newest.partition("\nBefore you upgrade:\n")[2])[0]
        named = set(re.findall(r"`([^`]+)`", steps))
        return [f"{line}: restore it, or withdraw it as interface_list.py says" for line in sorted(self.kept - offered)] + [
            f'{line}: expected `{name}` under "Before you upgrade" in the changelog, found none'
            for line, name in self.withdrawn.items()
            if line not in offered and name not in named
        ]


def read(path: Path) -> InterfaceList:
    first, *lines = path.read_text().splitlines()
    withdrawn = dict(line.split("\t") for line in lines if "\t" in line)
    return InterfaceList(first.removeprefix("# "), {line for line in lines if "\t" not in line}, withdrawn)


def write(path: Path, release: str, lines: set[str]) -> None:
    path.write_text("".join(f"{line}\n" for line in [f"# {release}", *sorted(lines)]))

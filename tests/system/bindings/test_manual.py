"""The README's Python example and the Django tutorial, as they stand there, on the installed wheel."""

import re
from contextlib import closing

import pytest
from bindings.applications import Django
from harness import ROOT, require
from harness.lan import SUBNET, Lan
from manual.pages import Shell, install_scp, sections, steps

SHOWN_SUBNET = "10.0.0."


def test_the_readme_writes_and_reads_a_row(python):
    example = re.search(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.S)[1]
    assert python(example).stdout == example.rsplit("# ", 1)[1]


class Reader:
    """Follows a page on machines with their own network namespaces. A machine is switched on for its first command."""

    def __init__(self, lan, folder, environment):
        self._lan, self._folder, self._environment, self._shells = lan, folder, environment, {}

    def close(self):
        for number in list(self._shells):
            self.switch_off(number)

    def follow(self, text):
        for machine, command, expected in steps(text):
            shell = self._shell(int(machine.removeprefix(SHOWN_SUBNET)))
            command, expected = (it and it.replace(SHOWN_SUBNET, SUBNET) for it in (command, expected))
            if "runserver" in command:
                # It prints to the standard output, and before it listens.
                shell.check(f">&2 {command}", None)
                shell.check(f"curl -s --retry 60 --retry-delay 1 --retry-connrefused {command.split()[-2]}", None)
            else:
                shell.check(command, expected)

    def switch_off(self, number):
        """The others see no connection close."""
        with closing(self._shells.pop(number)) as shell:
            shell.signal_all("STOP")
            self._lan.disconnect(number)
            shell.signal_all("KILL")

    def _shell(self, number):
        if number not in self._shells:
            home = self._folder / f"{SUBNET}{number}"
            self._shells[number] = Shell(home, {**self._environment, "HOME": str(home)}, self._lan.connect(number))
        return self._shells[number]


@pytest.mark.soak
def test_the_django_tutorial(site, folder, private_network, online):
    require("curl", "pkill")
    page = sections("docs/start/django.md")
    # The machines have no internet, so they share an installation of the same packages.
    del page["Install"]
    with online():
        environment = Django(site, []).environment
    install_scp(folder)
    for number in 1, 2, 3:
        (folder / f"{SUBNET}{number}").mkdir()
    texts, outage = list(page.values()), list(page).index("Switch a machine off")
    with closing(Lan()) as lan, closing(Reader(lan, folder, {**environment, "PATH": f"{folder}:{environment['PATH']}"})) as reader:
        reader.follow("\n".join(texts[:outage]))
        reader.switch_off(1)
        reader.follow("\n".join(texts[outage:]))

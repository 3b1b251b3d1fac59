"""What can happen to a cluster whose nodes each have a machine of their own."""

import signal
from pathlib import Path

from .cluster import Cluster, Which
from .lan import Lan
from .node import Host, Node


class Machines(Cluster):
    """A `Cluster` on a `Lan`. The test reaches every machine that has power, whichever links are cut."""

    def __init__(self, host: Host, folder: Path, disk_faults: Path) -> None:
        """`disk_faults` is the library that `disk_faults.c` compiles to."""
        super().__init__(host, folder=folder)
        self._lan, self._disk_faults = Lan(), disk_faults
        self.callback(self._lan.close)

    def power_off(self, *machines: Which) -> None:
        """They fall silent together: no connection is closed or refused. Disks with ext4 or XFS lose what was not synced."""
        nodes = [self[it] for it in machines]
        disks = [disk for node in nodes if (disk := self._setups[node].disk) and disk.can_lose_power()]
        for node in filter(Node.is_running, nodes):
            node.send_signal(signal.SIGSTOP)
        for disk in disks:
            disk.cut_power()
        for node in nodes:
            self._lan.disconnect(self.number(node))
        self.kill(*nodes)
        for disk in disks:
            disk.remount()

    def power_on(self, *machines: Which) -> None:
        """Starts their nodes together, and waits until each accepts connections."""
        for which in machines:
            self.start(which, wait=False)
        for which in machines:
            self.wait_until_ready(which)

    def add_dead_spares(self, count: int) -> list[Node]:
        """Adds members whose machines are off."""
        spares = [self.new() for _ in range(count)]
        for spare in spares:
            self.assign(spare, None)
        return spares

    def cut(self, one: Which, *others: Which) -> None:
        """Drops all packets between one machine and these others, or all others."""
        for other in others or self:
            self._lan.drop(self.number(one), self.number(other))
            self._lan.drop(self.number(other), self.number(one))

    def block_dials(self, source: Which, *targets: Which) -> None:
        """A one-way link, as behind a firewall: the connections of `source` to these machines, or all, are silent. Theirs to it work."""
        for target in targets or self:
            self._lan.drop(self.number(source), self.number(target), only_dials=True)

    def drop_large_packets(self, one: Which, other: Which) -> None:
        """A link with a wrong MTU: heartbeats pass, and pages do not."""
        self._lan.drop_large(self.number(one), self.number(other))
        self._lan.drop_large(self.number(other), self.number(one))

    def heal(self) -> None:
        """Restores all links."""
        self._lan.heal()

    def hang_disk(self, which: Which) -> None:
        """The node's writes and syncs do not return until `resume_disk`. The C library's asynchronous writes are not affected."""
        self._hang_flag(which).touch()

    def fail_disk(self, which: Which, error: int) -> None:
        """The node's writes and syncs fail with this errno until `resume_disk`."""
        self._hang_flag(which).write_bytes(bytes(error))

    def resume_disk(self, which: Which) -> None:
        self._hang_flag(which).unlink()

    def _hang_flag(self, which: Which) -> Path:
        return self.folder / f"disk{self.number(which)}.hangs"

    def _new_address(self, number: int) -> str:
        return self._lan.address(number)

    def _wrapper(self, node: Node) -> list[str]:
        preload = f"{self._disk_faults} {self._setups[node].environment.get('LD_PRELOAD', '')}"
        return [*self._lan.connect(self.number(node)), "env", f"LD_PRELOAD={preload}", f"DISK_HANGS={self._hang_flag(node)}"]

"""A network of machines, each a network namespace. The test's own namespace routes between them, and drops packets on request."""

import subprocess
from pathlib import Path

from .namespaces import NetworkNamespace, ip
from .skips import require

# Reserved for documentation. Machine N has the address that ends with N.
SUBNET, PORT = "192.0.2.", 9001
ROUTER, NOBODY = f"{SUBNET}254", f"{SUBNET}253"
FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")


class Lan:
    """An address without a connected machine is silent: it neither answers nor refuses."""

    def __init__(self) -> None:
        """Only for a thread that has entered a new network namespace."""
        require("ip", "nsenter")
        self._machines: dict[int, NetworkNamespace] = {}
        self._rules: list[str] = []
        self._has_filter = False
        FORWARDING.write_text("1")
        ip(
            f"address add {ROUTER}/32 dev lo",
            "link add name void up type veth peer name void-end",
            "link set void-end up",
            f"neighbour add {NOBODY} lladdr 02:00:00:00:00:01 dev void",
            f"route add {SUBNET}0/24 via {NOBODY} dev void onlink",
        )

    def close(self) -> None:
        while self._machines:
            self._machines.popitem()[1].close()

    @staticmethod
    def address(number: int) -> str:
        return f"{SUBNET}{number}:{PORT}"

    def connect(self, number: int) -> list[str]:
        """Connects the machine if it is not connected. Returns the wrapper that executes a command there."""
        if number not in self._machines:
            machine = self._machines[number] = NetworkNamespace.create()
            ip(f"link add name to{number} up type veth peer name eth0 netns {machine.path}")
            with machine.entered():
                ip(f"address add {SUBNET}{number}/32 dev eth0", "link set eth0 up", f"route add {SUBNET}0/24 via {ROUTER} dev eth0 onlink")
            ip(f"route add {SUBNET}{number} dev to{number}")
        return ["nsenter", f"--net={self._machines[number].path}"]

    def disconnect(self, number: int) -> None:
        """Its peers are told nothing, and it will return without its connections."""
        if machine := self._machines.pop(number, None):
            ip(f"link delete to{number}")
            machine.close()

    def drop(self, source: int, target: int, only_dials: bool = False) -> None:
        """Drops the packets in one direction, or only those of connections that `source` opens."""
        rule = f"iif to{source} to {SUBNET}{target} {f'ipproto tcp dport {PORT}' if only_dials else ''} blackhole"
        self._rules.append(f"priority {len(self._rules) + 1} {rule}")
        ip(f"rule add {self._rules[-1]}")

    def drop_large(self, source: int, target: int) -> None:
        """Drops the full-sized packets in one direction."""
        require("nft")
        rule = f"ip saddr {SUBNET}{source} ip daddr {SUBNET}{target} meta length > 1400 drop"
        subprocess.run(["nft", f"table lan {{ chain large {{ type filter hook forward priority 0; {rule}; }}; }}"], check=True)
        self._has_filter = True

    def heal(self) -> None:
        if self._has_filter:
            subprocess.run(["nft", "flush table lan"], check=True)
        ip(*(f"rule delete {rule}" for rule in self._rules))
        self._rules.clear()

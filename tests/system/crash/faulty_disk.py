"""Controls shim.c, which makes a node's disk fail, hang or slow down."""

from enum import Enum
from pathlib import Path

SHIM = Path(__file__).with_name("shim.c")


class Fault(Enum):
    NONE = b"-"
    FAILING_WRITES = b"w"
    FAILING_SYNCS = b"s"
    FULL = b"n"
    SLOW_SYNCS = b"d"
    FAILING_PAGE_SYNCS = b"S"
    FAILING_PAGE_READS = b"R"
    ONE_FAILING_PAGE_READ = b"O"
    HANGING_PAGE_READS = b"P"
    HANGING_PAGE_WRITES = b"W"


class FaultyDisk:
    """Applies to the nodes that are started with its `environment`."""

    def __init__(self, compiled_shim, control_file):
        self._file = control_file
        self._file.write_bytes(Fault.NONE.value + bytes(15))
        self.environment = {"LD_PRELOAD": str(compiled_shim), "FAULT_FILE": str(control_file)}

    def set(self, fault):
        # The nodes have mapped the file, so it must not be truncated.
        with self._file.open("r+b") as file:
            file.write(fault.value)

    def delayed_calls(self):
        return int.from_bytes(self._file.read_bytes()[8:], "little")

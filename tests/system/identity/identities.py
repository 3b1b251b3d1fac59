"""The identity of a node's cluster, as it is reported and stored."""

import re
import struct
from contextlib import closing

from harness import Client, Unavailable, retry

CLIENT, REPORT = 1, 64
FOREIGN = "another cluster"


def identity(node):
    """The identity that the running node reports, and its origin."""
    with closing(Client(node.address)) as client:
        client.call_raw(CLIENT, b"extends?")
        _, body = client.call_raw(REPORT, struct.pack("<Q", 0))
    found = re.search(rb"cluster_record\0+(\w+) (\w+)", body)
    return found and (found[1].decode(), found[2].decode())


def stored_identity(node):
    path = node.directory / "cluster-id"
    return path.exists() and tuple(path.read_text().split()[:2])


def common_identity(nodes):
    """Waits until all have stored the same identity."""

    def attempt():
        found = {identity(node) for node in nodes} | {stored_identity(node) for node in nodes}
        if len(found) > 1:
            raise Unavailable(str(found))
        return found.pop()

    return retry("one identity", attempt)

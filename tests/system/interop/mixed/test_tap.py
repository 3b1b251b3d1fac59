"""The proxy must not invent faults: a connection that comes while its node goes down is closed, as the kernel would close it."""

import json
import os
import select
import signal
import socket
from contextlib import closing

import pytest
from harness import free_address
from interop.mixed import tap
from interop.mixed.tapped import Tap


def is_closed(proxy, listen, dials_first):
    """The proxy is paused, so that it finds the connection and the command in one turn of its loop."""
    def dial():
        conn.connect(tap.address(listen))
        conn.sendall(bytes(16))

    def go_down():
        print(json.dumps(dict(what="down", node=1)), file=proxy.process.stdin, flush=True)

    proxy.listen(1)
    os.kill(proxy.process.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, proxy.process.pid, os.WSTOPPED)
    with socket.socket() as conn:
        for event in (dial, go_down) if dials_first else (go_down, dial):
            event()
        os.kill(proxy.process.pid, signal.SIGCONT)
        proxy.process.stdout.readline()
        return bool(select.select([conn], [], [], 20)[0])


@pytest.mark.shipped
def test_no_connection_is_left_open(folder):
    listen = free_address()
    with closing(Tap(folder)) as proxy:
        proxy.route(1, listen, free_address())
        for dials_first in (False, True) * 3:
            assert is_closed(proxy, listen, dials_first)

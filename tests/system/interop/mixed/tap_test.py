#!/usr/bin/env python3
"""The proxy must not invent faults: a connection that comes while its node goes down is closed, as the kernel would close it."""
import json
import os
import select
import signal
import socket
import tempfile

import members
import nodes
import tap


def is_closed(proxy, listen, dials_first):
    """The proxy is paused, so that it finds the connection and the command in one turn of its loop."""
    def dial():
        conn.connect(tap.address(listen))
        conn.sendall(bytes(16))

    def go_down():
        print(json.dumps(dict(what="down", node=1)), file=proxy.process.stdin, flush=True)

    proxy.tell("up", node=1)
    os.kill(proxy.process.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, proxy.process.pid, os.WSTOPPED)
    with socket.socket() as conn:
        for event in (dial, go_down) if dials_first else (go_down, dial):
            event()
        os.kill(proxy.process.pid, signal.SIGCONT)
        proxy.process.stdout.readline()
        return bool(select.select([conn], [], [], 20)[0])


def main():
    with tempfile.TemporaryDirectory() as folder:
        listen = nodes.free_address()
        proxy = members.Tap(os.path.join(folder, "capture"), {1: (listen, nodes.free_address())})
        try:
            assert all(is_closed(proxy, listen, dials_first) for dials_first in (False, True) * 3), "a connection was left open"
        finally:
            proxy.close()
    print("proxy: ok")


if __name__ == "__main__":
    main()

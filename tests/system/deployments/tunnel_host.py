"""A host whose members only its connect function can reach, as with LXD: `member/PORT` stands for a port on loopback.

usage: tunnel_host.py LIBRARY ID ADDRESS BIND DIRECTORY

It prints each dial. One to `silent/...` never returns. SIGUSR1 stops the node, and SIGTERM then ends the process.
"""

import ctypes
import os
import signal
import socket
import sys
import threading

NO_CONNECTION = 16


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def connect(_: object, address: bytes, descriptor: int) -> int:
    say(f"DIAL {address.decode()}")
    kind, _, port = address.decode().partition("/")
    if kind == "silent":
        threading.Event().wait()
    with socket.socket() as stream:
        if kind != "member" or stream.connect_ex(("127.0.0.1", int(port))):
            return NO_CONNECTION
        stream.setblocking(False)
        ctypes.c_int.from_address(descriptor).value = stream.detach()
    return 0


def main() -> None:
    library, node = ctypes.CDLL(sys.argv[1]), ctypes.c_void_p()
    node_id, address, bind, directory = map(os.fsencode, sys.argv[2:])
    function = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p)(connect)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGTERM])
    assert library.dqlite_node_create(ctypes.c_uint64(int(node_id)), address, directory, ctypes.byref(node)) == 0
    assert library.dqlite_node_set_bind_address(node, bind) == 0
    assert library.dqlite_node_set_connect_func(node, function, None) == 0
    assert library.dqlite_node_start(node) == 0
    say(f"READY {address.decode()}")
    signal.sigwait([signal.SIGUSR1])
    say(f"STOPPED {library.dqlite_node_stop(node)}")
    signal.sigwait([signal.SIGTERM])
    os._exit(0)


if __name__ == "__main__":
    main()

"""Further processes for the programs of the fixture `python`. Each evaluates what it is sent, and ends with its program."""

import os
import signal
import subprocess
import sys
import traceback
from contextlib import suppress
from multiprocessing.connection import Client, Listener

SOCKET = "agent.socket"


class Agent:
    def __init__(self, *prefix, parent=None):
        """A new process under the command `prefix`, or a fork of the agent `parent`."""
        with Listener(SOCKET) as listener:
            if parent:
                parent._link.send(None)
            self._process = None if parent else subprocess.Popen([*prefix, sys.executable, __file__])
            self._link = listener.accept()
        self.pid = self("os.getpid()")

    def __call__(self, expression):
        self._link.send(expression)
        result, error = self._link.recv()
        assert not error, error
        return result

    def begin_exit(self):
        self._link.send("sys.exit()")

    def wait(self):
        with suppress(EOFError):
            self._link.recv()
        return self._process and self._process.wait()

    def exit(self):
        self.begin_exit()
        assert not self.wait()

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        self.wait()


def serve(names):
    link = Client(SOCKET)
    while True:
        if expression := link.recv():
            try:
                result = eval(expression, names)
                link.send((result if isinstance(result, (int, str, list)) else None, None))
            except Exception:
                link.send((None, traceback.format_exc()))
        elif not os.fork():
            link.close()
            link = Client(SOCKET)


if __name__ == "__main__":
    import prelude

    with suppress(EOFError):
        serve(vars(prelude))

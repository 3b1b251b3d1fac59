"""Starts, stops and kills single nodes (tools/host.c on any libdqlite) for crash tests, handovers and benchmarks."""
import collections
import os
import random
import select
import signal
import socket
import subprocess
import time

import library
import wire_client

BUILD = os.path.join(library.ROOT, "target", "library")
# A name for each port that was given out lately, which no other script can have meanwhile: a node does not listen all the time.
CLAIMS = collections.deque(maxlen=128)


def free_address():
    """A loopback address whose port is free, below the range the kernel hands out by itself."""
    while True:
        port = random.randrange(12000, 30000)
        with socket.socket() as s, socket.socket(socket.AF_UNIX) as claim:
            s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                claim.bind(f"\0dqlite-test-port-{port}")
                s.bind(("127.0.0.1", port))
                CLAIMS.append(claim.dup())
                return f"127.0.0.1:{port}"
            except OSError:
                continue


def ask(address, name, timeout, /, **fields):
    """The answer to one request, or None where the node at this address gives none."""
    try:
        conn = wire_client.Conn(address, timeout=timeout)
    except OSError:
        return None
    try:
        return conn.call(name, **fields)
    except (OSError, EOFError):
        return None
    finally:
        conn.close()


def processor_seconds(pid: int) -> float:
    """Processor time of a process, with that of threads that have ended."""
    with open(f"/proc/{pid}/stat") as stat:
        user, system = stat.read().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def build_host(lut):
    os.makedirs(BUILD, exist_ok=True)
    return lut.compile(os.path.join(library.TOOLS, "host.c"), os.path.join(BUILD, f"host-{os.getpid()}"), BUILD)


def build_load(name="load"):
    """The load program of benches/, or its relay."""
    subprocess.run(["cargo", "build", "--locked", "--quiet", "-p", "dqlite", "--profile", "load", "--example", name], cwd=library.ROOT, check=True)
    return os.path.join(os.environ.get("CARGO_TARGET_DIR", os.path.join(library.ROOT, "target")), "load", "examples", name)


class StartFailed(Exception):
    pass


class Relay:
    """benches/relay in its own process, which ends with this one at the latest. `routes`: pairs of where it listens and connects."""

    def __init__(self, program, rtt_ms, routes):
        self.process = subprocess.Popen([program, str(rtt_ms), *(f"{listen}={target}" for listen, target in routes)],
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        if self.process.stdout.readline() != "READY\n":
            raise StartFailed(f"the relay ended with {self.process.wait()}, see above")

    def close(self):
        self.process.communicate(timeout=20)
        if self.process.returncode:
            raise StartFailed(f"the relay ended with {self.process.returncode}, see above")


class Host:
    """One node in its own process."""

    def __init__(self, program, lut, directory, address, options=(), node_id=1, wrapper=(), wait=20.0, environment=None):
        self.lut, self.address, self.directory = lut, address, directory
        argv = [*wrapper, *lut.command([program, str(node_id), address, directory, *options])]
        self.process = subprocess.Popen(argv, env=lut.environment(**environment or {}), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        stderr=subprocess.PIPE, text=True)
        self.pid = self.process.pid
        if wait:
            self.wait_ready(wait)

    def wait_ready(self, seconds):
        ready, _, _ = select.select([self.process.stdout], [], [], seconds)
        line = self.process.stdout.readline() if ready else ""
        if not line.startswith("READY"):
            self.process.kill()
            _, err = self.process.communicate()
            raise StartFailed(line.strip() or f"no answer in {seconds} s (exit {self.process.returncode}) {err[-2000:]}")

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.communicate()

    def stop(self, seconds=20):
        out, err = self.process.communicate(timeout=seconds)
        if self.process.returncode != 0 or "STOPPED 0" not in out:
            raise StartFailed(f"stop: exit {self.process.returncode} {out.strip()} {err[-2000:]}")

    def client(self, database=None, timeout=10.0):
        """A connection that has opened `database`; waits for the node to lead (a lone voter does at once)."""
        end = time.monotonic() + timeout
        while True:
            try:
                conn = wire_client.Conn(self.address, timeout=timeout)
                reply = conn.call("open", filename=database, flags=0, vfs="") if database else None
                if not reply or reply["response"] == "db":
                    return conn
                conn.close()
            except (OSError, EOFError) as error:
                reply = error
            if time.monotonic() > end:
                raise StartFailed(f"{self.address} does not serve: {reply}")
            time.sleep(0.01)

"""Services under steady load notice nothing of rolling restarts, and lose no write."""

import itertools
import random
import re
import signal
import threading
import time

import pytest
from harness import Failure, until
from harness.waiting import TIMEOUT
from programs.real.services import PACKAGES, JupyterHub, Synapse

ROUNDS, CLIENTS = 4, 3

# Writes that each service has to acknowledge between two restarts.
WRITES = 10

# Synapse's first start runs hundreds of migrations.
START_SECONDS = 10 * TIMEOUT

# In a service's output: the levels of errors in both, and any line of the library, which traces each failure.
ERROR = re.compile(r"^.*( - (ERROR|CRITICAL) - |^\[[EC] |^Traceback|^dqlite: |OperationalError).*$", re.MULTILINE)


class Load:
    """Clients that write a name, read it, and read an earlier one. The first error ends them."""

    def __init__(self, service):
        self.service, self.acknowledged, self.errors, self.longest = service, [], [], 0
        self._ended = threading.Event()
        self._clients = [threading.Thread(target=self._run, args=(number,), daemon=True) for number in range(CLIENTS)]
        for client in self._clients:
            client.start()

    def wait_for_writes(self):
        before = len(self.acknowledged)
        for count in range(before, before + WRITES):
            until(f"a write to {self.service.name}", lambda count=count: bool(self.errors) or len(self.acknowledged) > count)
        self._check()

    def stop(self):
        self._ended.set()
        for client in self._clients:
            client.join()
        self._check()

    def _check(self):
        if errors := self.errors + [found[0] for found in ERROR.finditer(self.service.process.output())]:
            raise Failure(f"{self.service.name}: no error expected, found {len(errors)}: {errors[:5]}")

    def _run(self, client):
        try:
            for number in itertools.takewhile(lambda _: not self._ended.is_set(), itertools.count()):
                name, began = f"n{client}-{number}", time.monotonic()
                self.service.write(name)
                self.longest = max(self.longest, time.monotonic() - began)
                self.acknowledged.append(name)
                for expected in (name, random.choice(self.acknowledged)):
                    if (found := self.service.read(expected)) != expected:
                        raise Failure(f"{expected} expected, found {found}")
        except Exception as error:
            self.errors.append(repr(error))


def restart_all(three, loads, follows_leader):
    """Restarts each node once. Returns how many of them were leading."""
    waiting, leaders = list(three), 0
    while waiting:
        leader = three.leader()
        node = leader if follows_leader and leader in waiting else waiting[0]
        waiting.remove(node)
        leaders += node == leader
        three.restart(node)
        three.wait_until_healthy()
        for load in loads:
            load.wait_for_writes()
    return leaders


def verify(three, load):
    """Compares what was acknowledged with what the leader has, once the service is gone."""
    service = load.service
    service.process.send_signal(signal.SIGTERM)
    service.process.wait(TIMEOUT)
    stored = sorted(name for (name,) in three.query(service.stored_names, service.name))
    if stored != sorted(load.acknowledged):
        different = sorted(set(stored) ^ set(load.acknowledged))[:5]
        raise Failure(f"{service.name}: {len(load.acknowledged)} writes acknowledged, {len(stored)} stored; different: {different}")
    if (integrity := three.query("PRAGMA integrity_check", service.name)) != [["ok"]]:
        raise Failure(f"{service.name}: {integrity[:5]}")
    print(f"{service.name}: {len(stored)} writes, all stored, the slowest in {load.longest:.1f} s")


@pytest.mark.soak
@pytest.mark.lasts(300)
def test_synapse_and_jupyterhub_notice_no_rolling_restart(three, programs, spawn, python_with):
    python = python_with(*PACKAGES)
    services = [kind(three, spawn, programs.launcher, python) for kind in (Synapse, JupyterHub)]
    for service in services:
        until(f"the start of {service.name}", service.is_up, START_SECONDS)
        service.prepare()
    loads = [Load(service) for service in services]
    for load in loads:
        load.wait_for_writes()
    leaders = sum(restart_all(three, loads, follows_leader=number % 2 == 0) for number in range(ROUNDS))
    for load in loads:
        load.stop()
    print(f"{3 * ROUNDS} restarts, {leaders} of a leader")
    for load in loads:
        verify(three, load)

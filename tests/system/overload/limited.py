"""Wrappers that limit a node's process."""

import itertools
import os

from harness import Missing, require

USERS = itertools.count()


def on_two_processors():
    require("taskset")
    return ["taskset", "--cpu-list", ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))]


def with_tasks(most):
    """RLIMIT_NPROC counts all tasks of a user, and does not apply to root. So each node gets a user of its own, who may open any file."""
    require("prlimit", "setpriv")
    if os.geteuid() != 0:
        raise Missing("only root can run a node as another user")
    user = 1_000_000 + os.getpid() % 1_000_000 * 1000 + next(USERS) % 1000
    rights = ["--clear-groups", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
    return ["prlimit", f"--nproc={most}", "setpriv", f"--reuid={user}", f"--regid={user}", *rights]


def with_limit(kind, amount):
    """`amount` is in MiB for `as` and `data`."""
    if kind == "tasks":
        return with_tasks(amount)
    require("prlimit")
    return ["prlimit", "--core=0", f"--{kind}={amount if kind == 'nofile' else amount << 20}"]

import fcntl

import pytest
from archive.commands import Archive
from archive.fleet import Fleet
from archive.stores import DirectoryStore, S3Store, install_seaweedfs
from harness.namespaces import ip


@pytest.fixture
def store(request, folder, server, online):
    """A directory, unless the scenario has the parameter `s3` for it."""
    server.environment["LIBDQLITE_SERVER_REFRESH_MS"] = "200"
    if getattr(request, "param", None) != "s3":
        yield DirectoryStore(folder)
        return
    # SeaweedFS has fixed ports.
    request.getfixturevalue("private_network")
    # Ethernet's MTU. With loopback's own, a socket's buffer takes a whole upload, which hides the store's early refusals.
    ip("link set lo mtu 1500")
    with online():
        weed = install_seaweedfs()
    # It also has sockets with fixed names in /tmp, so only one may run.
    with open(weed, "rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with S3Store(weed, folder) as bucket:
            server.environment.update(bucket.variables)
            yield bucket


@pytest.fixture
def archive(store, cluster):
    return Archive(cluster, store)


@pytest.fixture
def fleet(cluster, archive):
    return Fleet(cluster, archive)

import pytest
from harness import require
from tls.certificates import Tls


@pytest.fixture
def tls(cluster, dist):
    require("openssl")
    cluster.program.environment["LIBDQLITE_SERVER_REFRESH_MS"] = "100"
    return Tls(cluster, dist / "dqlite-run")

import pytest


@pytest.fixture
def server(server):
    server.environment["LIBDQLITE_SERVER_REFRESH_MS"] = "200"
    return server

import pytest


@pytest.fixture
def server(server):
    server.environment.update(LIBDQLITE_TRACE="3", LIBDQLITE_SERVER_REFRESH_MS="200")
    return server

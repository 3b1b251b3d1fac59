import pytest


@pytest.fixture
def server(server):
    """As in a container, nothing names a folder for temporary files."""
    del server.environment["TMPDIR"]
    return server

import pytest


@pytest.fixture(scope="session")
def examples(program_path):
    """The folder with the examples of dqlite-embed, which cargo builds beside the server."""
    return program_path.parent / "examples"

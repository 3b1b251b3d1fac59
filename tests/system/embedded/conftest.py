import pytest
from harness.tools import TARGET


@pytest.fixture(scope="session")
def examples():
    """The folder with the examples of dqlite-embed, which cargo builds with the tests, and so with the seeded bugs."""
    return TARGET / "debug/examples"

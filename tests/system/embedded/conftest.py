import pytest
from bindings.conftest import loadable, site, wheel  # noqa: F401
from harness.tools import TARGET


@pytest.fixture(scope="session")
def examples():
    """The folder with the examples of dqlite-embed, which cargo builds with the tests, and so with the seeded bugs."""
    return TARGET / "debug/examples"

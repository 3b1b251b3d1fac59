import pytest
from operations.offline import Recovery


@pytest.fixture(scope="session")
def recovery(dist, build_folder):
    return Recovery(str(dist), build_folder)

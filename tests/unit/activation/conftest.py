import pytest
from support.real.activation_routes import Shop


@pytest.fixture
def shop(tmp_path):
    created = Shop(tmp_path)
    created.init()
    return created

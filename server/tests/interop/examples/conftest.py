import pytest
from nodes import Node, running_cluster


@pytest.fixture
def cluster(tmp_path):
    with running_cluster([Node(tmp_path, name=f"node-{n}") for n in (1, 2, 3)]) as nodes:
        yield nodes

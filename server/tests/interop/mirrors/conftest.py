"""Fixtures of the tests of mirrors, backups and stretched clusters."""

import pytest
from nodes import Node


@pytest.fixture
def pair(tmp_path):
    """Two clusters of one node each."""
    with Node(tmp_path, name="east") as east, Node(tmp_path, name="west") as west:
        yield east, west


@pytest.fixture
def store(tmp_path):
    """The flags of a node that archives to the test's folder."""
    (tmp_path / "objects").mkdir()
    return ["--storage-type", "folder", "--archive-folder", str(tmp_path / "objects")]

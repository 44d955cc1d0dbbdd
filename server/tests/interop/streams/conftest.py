"""Fixtures of the tests of SQL, schemas and connectors. The tests of one process share a node."""

import re

import pytest
from nodes import Node


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def name(request):
    """A name for the topics and jobs of one test."""
    return re.sub(r"\W+", "_", request.node.name).strip("_")[:80]

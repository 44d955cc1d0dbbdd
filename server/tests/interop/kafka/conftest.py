"""Fixtures of the Kafka client tests. The tests of one process share a node."""

import re

import pytest

pytest.register_assert_rewrite("clients")

from nodes import Node


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def name(request):
    """A name for the topics and groups of one test."""
    return re.sub(r"\W+", "-", request.node.name).strip("-")


@pytest.fixture
def topic(node, name):
    """A new topic with one partition."""
    return node.create_topic(name)

"""Fixtures of the conformance tests. A test that uses `language` runs once for each SDK."""

import re

import pytest

pytest.register_assert_rewrite("drivers", "nodes")

from drivers import LANGUAGES, Driver
from nodes import Node
from servers import Proxy


@pytest.fixture(params=LANGUAGES)
def language(request):
    return request.param


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def topic(node, request):
    """A new topic with one partition."""
    return node.create_topic(re.sub(r"\W+", "-", request.node.name).strip("-"))


@pytest.fixture
def driver(language, node, topic):
    return Driver(language, [node], topic)


@pytest.fixture
def proxy(node):
    with Proxy(node) as started:
        yield started

"""The compiled driver, and a node with the users that it logs in as."""

import pytest
from nodes import AUTHENTICATION, Node
from reference_kafka.differential import PASSWORD, compile_driver


@pytest.fixture(scope="session")
def classes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("classes")
    compile_driver(folder)
    return folder


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("sprawl"), AUTHENTICATION) as node:
        node.create_user("root", PASSWORD, ["admin"])
        node.create_user("app", PASSWORD, [])
        yield node

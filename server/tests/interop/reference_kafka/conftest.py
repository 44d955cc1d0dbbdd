"""The pair of clusters that all comparisons share."""

from collections.abc import Iterator

import pytest
from reference_kafka.differential import Pair, compile_driver


@pytest.fixture(scope="session")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    classes = tmp_path_factory.mktemp("classes")
    compile_driver(classes)
    with Pair(tmp_path_factory.mktemp("clusters"), classes) as both:
        yield both

"""Each SDK's unit tests, and its README example on the installed package."""

import pytest
from drivers import LANGUAGES, check
from nodes import Node


# `make test` already runs those of the Rust SDK.
@pytest.mark.parametrize(
    "language",
    [pytest.param(name, marks=[pytest.mark.long] if name == "rust" else []) for name in LANGUAGES],
)
def test_unit_tests_pass(language):
    check(language, "test")


@pytest.mark.long
def test_installed_package_runs_the_readme_example(language, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    with Node(tmp_path) as node:
        check(language, "package", project, environment={"SPRAWL_URL": node.url})
        topics = [t for t in node.get("/topics")["topics"] if not t["name"].startswith("_")]
        assert any(node.get(f"/topics/{t['name']}")["message_count"] for t in topics)

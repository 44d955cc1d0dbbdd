"""Each SDK's unit tests, its README example on the installed package, and released examples."""

import pytest
from drivers import LANGUAGES, check, driver_command
from interfaces import RELEASED
from nodes import Node

# `make test` already runs the unit tests of the Rust SDK, and its examples are slow to build.
with_rust_as_long = pytest.mark.parametrize(
    "language",
    [pytest.param(name, marks=[pytest.mark.long] if name == "rust" else []) for name in LANGUAGES],
)


@with_rust_as_long
def test_unit_tests_pass(language):
    check(language, "test")


@with_rust_as_long
def test_released_examples_run_unchanged(language, node, tmp_path_factory):
    driver_command(language)
    examples = sorted(RELEASED.glob(f"*/examples/{language}/*.*"))
    assert examples
    expected = {"node": "customer-7 paid", "python": "b'hello'"}.get(language, "hello")
    for example in examples:
        folder = tmp_path_factory.mktemp("example")
        output = check(language, "example", example, folder, environment={"SPRAWL_URL": node.url})
        assert expected in output.splitlines()
        # The examples use the same names.
        node.request("DELETE", "/subscriptions/billing")
        node.request("DELETE", "/topics/orders")


@pytest.mark.long
def test_installed_package_runs_the_readme_example(language, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    with Node(tmp_path) as node:
        check(language, "package", project, environment={"SPRAWL_URL": node.url})
        topics = [t for t in node.get("/topics")["topics"] if not t["name"].startswith("_")]
        assert any(node.get(f"/topics/{t['name']}")["message_count"] for t in topics)

"""Hooks that all suites share."""

import pytest

pytest.register_assert_rewrite("nodes")

from nodes import Node


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the logs of a failed test's nodes to its report."""
    report = yield
    if report.failed:
        for fixture in getattr(item, "funcargs", {}).values():
            for value in fixture if isinstance(fixture, list | tuple) else [fixture]:
                if isinstance(value, Node):
                    report.sections.append((str(value.log), value.log_tail()))
    return report

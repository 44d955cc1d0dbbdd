"""The Prometheus rules, the Grafana dashboards and the runbooks."""

import contextlib
import json
import re
import shlex
import subprocess
import time

import pytest
import yaml
from monitored_cluster import (
    MONITORING,
    RULE_FILES,
    Cluster,
    Prometheus,
    sprawlctl,
    target,
    wait_for_data,
)
from nodes import wait_for

RUNBOOKS = MONITORING.parents[1] / "docs/operating/runbooks.md"
REFERENCE = MONITORING.parents[1] / "docs/reference/alerts.md"
PROCEDURES = "".join(
    RUNBOOKS.with_stem(name).read_text() for name in ("runbooks", "repairs", "troubleshooting")
)
RULE_TESTS = sorted(MONITORING.glob("prometheus/tests/*.yaml"))
RULES = [
    rule
    for path in RULE_FILES
    for group in yaml.safe_load(path.read_text())["groups"]
    for rule in group["rules"]
]
ALERTS = {rule["alert"]: rule for rule in RULES if "alert" in rule}
RECORDED = {rule["record"] for rule in RULES if "record" in rule}
DASHBOARDS = ["operations", "performance", "topics"]
METRIC_NAME = re.compile(r"[\w:]*\bsprawl_[\w:]+")
# The values that Grafana substitutes for a choice of All, and for its own variables.
ALL = {"namespace": ".*", "job": "sprawl", "instance": ".*", "topic": ".*", "group": ".*"}
BUILT_IN = {"__rate_interval": "1m"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield Cluster(tmp_path_factory.mktemp("cluster"), stack)


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory, cluster):
    with contextlib.ExitStack() as stack:
        started = Prometheus(tmp_path_factory.mktemp("prometheus"), cluster, stack)
        assert not wait_for_data(cluster, started, ["count(sprawl_node) == 3"])
        yield started


def promtool(*arguments, text=None):
    command = ["promtool", *arguments]
    result = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def dashboard(name):
    return json.loads((MONITORING / f"grafana/{name}.json").read_text())


def queries(board):
    return [one["expr"] for panel in board["panels"] for one in panel.get("targets", [])]


def substitute(query, values):
    return re.sub(r"\$(\w+)", lambda found: (values | BUILT_IN)[found[1]], query)


def test_rules_and_scrape_config_are_valid():
    promtool("check", "rules", "--lint-fatal", *RULE_FILES)
    promtool("check", "config", "--syntax-only", MONITORING / "prometheus/prometheus.yaml")


def test_rule_unit_tests_pass():
    promtool("test", "rules", *RULE_TESTS)


def test_every_alert_is_tested_firing_and_quiet():
    tests = [test for path in RULE_TESTS for test in yaml.safe_load(path.read_text())["tests"]]
    checks = [check for test in tests for check in test.get("alert_rule_test", [])]
    assert {check["alertname"] for check in checks if check["exp_alerts"]} == set(ALERTS)
    assert {check["alertname"] for check in checks if not check["exp_alerts"]} == set(ALERTS)


def alert_sections(page: str) -> dict[str, str]:
    sections = re.findall(r"^### (\w+)\n(.*?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL)
    assert sorted(name for name, _ in sections) == sorted(ALERTS)
    return dict(sections)


def test_every_alert_links_to_a_runbook_with_a_remedy():
    sections = alert_sections(RUNBOOKS.read_text())
    for name, alert in ALERTS.items():
        assert alert["annotations"]["runbook_url"] == f"docs/operating/runbooks.md#{name.lower()}"
        remedy = sections[name].partition("**Fix.**")[2]
        assert remedy.strip(), f"the runbook of {name} has no remedy after **Fix.**"


def test_runbooks_have_the_condition_and_severity_of_every_alert():
    sections = alert_sections(RUNBOOKS.read_text())
    for name, alert in ALERTS.items():
        for part in (
            f"```text\n{alert['expr'].strip()}\n```",
            f"has held for {alert['for']}." if "for" in alert else "once this holds.",
            f"The alert is `{alert['labels']['severity']}`",
        ):
            assert part in sections[name], name


def test_reference_links_to_the_runbook_of_every_alert() -> None:
    page = REFERENCE.read_text()
    for name in ALERTS:
        assert f"[{name}](../operating/runbooks.md#{name.lower()})" in page


def test_sprawlctl_accepts_the_runbook_commands():
    commands = set(re.findall(r"(?:^|`)sprawlctl ([^`\n]+)", PROCEDURES, re.MULTILINE))
    assert commands
    for command in commands:
        # Arguments before --help are parsed, but nothing runs.
        sprawlctl(*shlex.split(command.replace("URL", "http://127.0.0.1:9070")), "--help")


@pytest.mark.parametrize("name", DASHBOARDS)
def test_dashboard_uses_its_variables_and_has_no_overlaps(name):
    board = dashboard(name)
    variables = {one["name"] for one in board["templating"]["list"]}
    used = set(re.findall(r"\$\{?(\w+)", json.dumps(board["panels"])))
    assert used == variables | set(BUILT_IN)
    assert len({panel["id"] for panel in board["panels"]}) == len(board["panels"])
    cells = []
    for panel in board["panels"]:
        if panel["type"] != "row":
            assert panel["targets"] and panel["datasource"]["uid"] == "${datasource}"
        x, y, width, height = (panel["gridPos"][key] for key in "xywh")
        assert x + width <= 24
        cells += [(x + right, y + down) for right in range(width) for down in range(height)]
    assert len(cells) == len(set(cells))


def test_promtool_accepts_the_metrics_of_every_node(cluster, prometheus):
    assert not wait_for_data(cluster, prometheus, ["sprawl_topic_acknowledged_total > 0"])
    for node in cluster.nodes:
        media_type, text = cluster.scrape(node, "text/plain")
        assert media_type == "text/plain" and "# TYPE sprawl_published_total counter\n" in text
        promtool("check", "metrics", text=text)


def test_both_text_formats_have_the_same_metrics(cluster):
    def names(accept, expected_type):
        media_type, text = cluster.scrape(cluster.nodes[0], accept)
        assert media_type == expected_type
        return set(re.findall(r"^\w+", text, re.MULTILINE))

    def formats_agree():
        return names("*/*", "application/openmetrics-text") == names("text/plain", "text/plain")

    # A metric can appear between two scrapes, so the comparison is retried.
    wait_for("the formats to agree", formats_agree, 10)


def test_every_named_metric_exists(cluster, prometheus):
    texts = [rule["expr"] for rule in RULES] + [PROCEDURES]
    texts += [json.dumps(dashboard(name)) for name in DASHBOARDS]
    names = {name for text in texts for name in METRIC_NAME.findall(text)} | RECORDED
    assert wait_for_data(cluster, prometheus, sorted(names)) == []


@pytest.mark.parametrize("name", DASHBOARDS)
def test_every_dashboard_query_returns_data(cluster, prometheus, name):
    # The unreachable identity provider fills the table of alerts.
    board = dashboard(name)
    one_of_each = ALL | {"instance": target(cluster.nodes[0]), "topic": "orders"}
    one_of_each["group"] = "billing"
    expanded = {substitute(one, values) for one in queries(board) for values in (ALL, one_of_each)}
    assert wait_for_data(cluster, prometheus, sorted(expanded)) == []

    for variable in board["templating"]["list"]:
        # Only Kubernetes adds the label `namespace`.
        if variable["type"] == "query" and variable["name"] != "namespace":
            selector, label = re.fullmatch(
                r"label_values\((.+), (\w+)\)", variable["query"]
            ).groups()
            choices = prometheus.get(
                f"label/{label}/values", **{"match[]": substitute(selector, ALL)}
            )
            assert one_of_each[variable["name"]] in choices


def test_killing_a_node_fires_alerts_until_it_returns(cluster, prometheus):
    node = cluster.nodes[2]
    expected = {
        ("SprawlNodeDown", target(node)),
        ("SprawlMembersMissing", None),
        ("SprawlPartitionsUnderReplicated", None),
    }
    outage = {("SprawlClusterDown", None), ("SprawlNoController", None)}

    def wait_for_alerts(wanted):
        deadline = time.monotonic() + 60
        while (firing := prometheus.firing() & (expected | outage)) != wanted:
            assert time.monotonic() < deadline, f"firing: {firing}"
            time.sleep(0.5)

    assert not wait_for_data(
        cluster, prometheus, ["job:sprawl_partitions_under_replicated:max == 0"]
    )
    wait_for_alerts(set())
    node.kill()
    try:
        wait_for_alerts(expected)
    finally:
        node.start()
    node.wait_until_ready()
    wait_for_alerts(set())
    rules = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
    assert [rule for rule in rules if rule["health"] != "ok"] == []

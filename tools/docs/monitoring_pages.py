"""The pages of the metrics and of the alert rules."""

import re

import yaml  # type: ignore[import-untyped]
from pages import (
    ROOT,
    DocsError,
    Object,
    code,
    prose,
    read_notes,
    reject_unused,
    sentences,
    table,
)

MONITORING = ROOT / "server/http/src/api/monitoring"
ALERTS = "deploy/monitoring/prometheus/alerts.yaml"
ALERTS_INTRODUCTION = f"""
These are the [Prometheus rules](../../{ALERTS}) that come with Sprawl.
[Monitoring](../operating/monitoring.md) shows how to install them. A `critical` alert means that
clients are failing or soon will, a `warning` needs attention within hours, and `info` is advice.
Each name links to the alert's condition and remedy.
"""
RUNBOOKS_INTRODUCTION = """
This page gives the condition and the remedy of each [alert](../reference/alerts.md). In a
condition, names with a colon are
[recording rules](../../deploy/monitoring/prometheus/recording.yaml).

Start with `sprawlctl diagnose`, because one failure often raises several alerts. `URL` stands for
the API address of the node in the alert's `instance` label.
"""
# The other groups of rules are headed by their names.
GROUP_HEADINGS = {"streams": "SQL jobs and connectors"}
STRING = r'"((?:[^"\\]|\\.|\\\n)*)"'
# A name, its help text or the variable `help`, and the label of a call to `family`.
METRIC = re.compile(
    rf'"(sprawl_\w+)"(?:(?:,|;\s*let help =)\s*(?:{STRING}|help)|;)(?:,?\s*\),\s*"(\w+)")?'
)


def metrics() -> list[str]:
    # The source is read instead of a scrape, because a node omits the metrics of unused features.
    notes = read_notes("metrics")
    modules = {}
    for path in sorted(MONITORING.rglob("*.rs")):
        if found := declared_metrics(path.read_text()):
            modules[path.stem] = found
    blocks = ["# Metrics", notes["introduction"]]
    for heading, section in notes["sections"].items():
        reject_unused("metrics", set(section["modules"]) - set(modules))
        rows = []
        for module in section["modules"]:
            for name, text in modules.pop(module).items():
                rows.append([code(name), sentences(text, notes["metrics"].pop(name, ""))])
        blocks += [f"## {heading}", section.get("text", "")]
        blocks.append(table(["Metric", "Description"], sorted(rows)))
    if modules:
        raise DocsError(f"add {', '.join(modules)} to a section of tools/docs/notes/metrics.toml")
    reject_unused("metrics", notes["metrics"])
    return [*blocks, "## Peer events", notes["peer_events"], peer_events()]


def declared_metrics(source: str) -> dict[str, str]:
    """Returns the description of each metric. The tidy tests report one that this misses."""
    source = source.partition("#[cfg(test)]\nmod tests")[0]
    found = {}
    for match in METRIC.finditer(source):
        name, text, label = match.groups()
        if text is None:
            variables = re.findall(rf"let help =\s*(?:{STRING})?", source[: match.start()])
            if not variables or not variables[-1]:
                raise DocsError(f"{name} needs a literal help text, after it or in `let help`")
            text = variables[-1]
        text = prose(text.replace("\\\n", ""))
        if label:
            text = sentences(text.removesuffix(f", by {label}"), f"Label: `{label}`")
        found[name] = text
    return found


def peer_events() -> str:
    source = (ROOT / "io/src/peer/counters.rs").read_text()
    counters = source.split("\ncounters! {")[1].split("\n}")[0]
    rows = [
        [code(name), prose(comment.replace("///", ""))]
        for comment, name in re.findall(r"((?: +///.*\n)+) +(\w+),", counters)
        if name not in ("inbound", "outbound")
    ]
    return table(["Event", "Description"], rows)


def alerts() -> list[str]:
    blocks = ["# Alerts", ALERTS_INTRODUCTION]
    for heading, rules in alert_groups((ROOT / ALERTS).read_text()).items():
        rows = []
        for rule in rules:
            page = rule["annotations"]["runbook_url"].removeprefix("docs/")
            link = f"[{rule['alert']}](../{page})"
            rows.append([link, code(rule["labels"]["severity"]), summary(rule)])
        blocks += [f"## {heading}", table(["Alert", "Severity", "Summary"], rows)]
    return blocks


def runbooks() -> list[str]:
    source = (ROOT / ALERTS).read_text()
    blocks = ["# Runbooks", RUNBOOKS_INTRODUCTION]
    for heading, rules in alert_groups(source).items():
        blocks.append(f"## {heading}")
        for rule in rules:
            delay = f"has held for {rule['for']}" if "for" in rule else "holds"
            firing = f"The alert is `{rule['labels']['severity']}`, and fires once this {delay}"
            blocks += [
                f"### {rule['alert']}",
                sentences(summary(rule), firing),
                f"```text\n{rule['expr'].strip()}\n```",
                runbook(source, rule),
            ]
    return blocks


def alert_groups(source: str) -> dict[str, list[Object]]:
    """Returns the rules of each group, by its heading."""
    groups = {}
    for group in yaml.load(source, yaml.CSafeLoader)["groups"]:
        name = group["name"].removeprefix("sprawl-")
        groups[GROUP_HEADINGS.get(name, name.capitalize())] = group["rules"]
    return groups


def summary(rule: Object) -> str:
    template = rule["annotations"]["summary"]
    return prose(re.sub(r"{{.*?\$(?:labels\.)?(\w+).*?}}", r"`<\1>`", template))


def runbook(source: str, rule: Object) -> str:
    # It is a comment, because promtool's tests would have to repeat the text of an annotation.
    url = re.escape(rule["annotations"]["runbook_url"])
    found = re.search(rf"^( +)runbook_url: {url}\n((?:\1#.*\n)+)", source, re.MULTILINE)
    if not found or "**Fix.**" not in found[2]:
        raise DocsError(f"{rule['alert']} needs a comment with **Fix.** below its runbook_url")
    return re.sub(r"^ +# ?", "", found[2], flags=re.MULTILINE)

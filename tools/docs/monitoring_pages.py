"""The pages of the metrics and of the alert rules."""

import re

import yaml  # type: ignore[import-untyped]
from pages import (
    ROOT,
    DocsError,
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
Names with a colon are [recording rules](../../deploy/monitoring/prometheus/recording.yaml).
"""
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
    for group in yaml.load((ROOT / ALERTS).read_text(), yaml.CSafeLoader)["groups"]:
        blocks.append(f"## {group['name']}")
        for rule in group["rules"]:
            annotations = rule["annotations"]
            summary = re.sub(r"{{.*?\$(?:labels\.)?(\w+).*?}}", r"`<\1>`", annotations["summary"])
            delay = f"has held for {rule['for']}" if "for" in rule else "holds"
            runbook = annotations["runbook_url"].removeprefix("docs/")
            description = sentences(
                prose(summary),
                f"The alert is `{rule['labels']['severity']}`, and fires once this {delay}",
                f"See its [runbook](../{runbook})",
            )
            blocks += [f"### {rule['alert']}", description, f"```text\n{rule['expr'].strip()}\n```"]
    return blocks

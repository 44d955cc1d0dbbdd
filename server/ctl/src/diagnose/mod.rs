//! `sprawlctl diagnose`: checks the endpoints of each node, and reports problems with advice.

mod cluster;
mod incidents;

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::client::{Client, NodeResponse, RequestError};
use crate::output::Format;
use crate::{models, output};
use incidents::Incident;

/// The endpoint that shows the whole cluster.
const CLUSTER_STATUS: &str = "/cluster/status";

/// The `/health` subjects that `diagnose` treats as critical. `/health` reports them only as
/// warnings, because the node still serves clients and must stay in its load balancer's pool.
const CRITICAL_SUBJECTS: [&str; 2] = ["archive", "seeds"];

/// The codes of the findings that `sprawlctl warnings` lists in full.
const WARNING_CODES: [&str; 7] = [
    "disk_filling",
    "unread_expiring",
    "consumer_stalled",
    "topic_silent",
    "disk_slow",
    "link_slow",
    "hot_key",
];

/// The endpoints to check, each with the advice to print if it fails without findings of its own.
const CHECKS: [(&str, &str); 12] = [
    (
        "/health/live",
        "the process is running but the node has stopped; check its log and restart it",
    ),
    ("/health/ready", "wait for recovery to finish; if this persists, check the node's log"),
    ("/health", "the health check failed without reporting a cause; check the node's log"),
    ("/status", "check for an overloaded machine or a stalled disk"),
    (CLUSTER_STATUS, "the control plane is not responding; check the node's log"),
    ("/health/membership", "check whether the machine is overloaded"),
    ("/dht", "check whether the machine is overloaded"),
    ("/topics", "check for an overloaded machine or a stalled disk"),
    ("/subscriptions", "check whether the machine is overloaded"),
    ("/metrics?format=json", "check for an overloaded machine or a stalled disk"),
    ("/metrics?format=text", "check for an overloaded machine or a stalled disk"),
    ("/openapi.json", "another program is listening on this address; check --nodes"),
];

/// The codes of the health findings that explain why a node fails a request.
const NODE_FAILURES: &[&str] = &[
    "node_stopped",
    "disk_stalled",
    "shards_unresponsive",
    "node_not_registered",
    "partitions_not_served",
];

/// The result of one check.
struct Finding {
    node: String,
    subject: String,
    level: &'static str,
    /// The code of a node's health finding; `None` for a check of `sprawlctl` itself.
    code: Option<String>,
    detail: String,
    advice: String,
    /// For a result without a code, the codes of the health findings that would explain it.
    causes: &'static [&'static str],
}

/// Runs all checks. Returns whether none is critical; warnings do not count.
pub(crate) async fn diagnose(client: &Client, format: Format) -> anyhow::Result<bool> {
    let mut findings = Vec::new();
    let mut clusters = Vec::new();
    let mut incidents = Vec::new();
    for node in client.nodes() {
        for (path, advice) in CHECKS {
            let result = client.request_once(node, Method::GET, path, None, Duration::ZERO).await;
            let is_unusable = match &result {
                Ok(response) => response.status == StatusCode::UNAUTHORIZED,
                Err(_) => true,
            };
            if let Ok(response) = &result
                && response.status.is_success()
                && path == CLUSTER_STATUS
            {
                clusters.push((node.as_str(), response.body.clone()));
            }
            if let Ok(response) = &result {
                incidents::collect(&mut incidents, node, &response.body);
            }
            findings.extend(endpoint_findings(node, path, advice, result));
            if is_unusable {
                break;
            }
        }
    }
    for (node, status) in &clusters {
        findings.extend(
            cluster::find_problems(status)
                .into_iter()
                .map(|problem| cluster_finding(node, problem)),
        );
    }
    if let Some((node, _)) = clusters.first() {
        findings.extend(ownerless_actors(client, node).await);
    }
    let all: Vec<Value> = clusters.into_iter().map(|(_, status)| status).collect();
    findings.extend(
        cluster::find_disagreements(&all).into_iter().map(|problem| cluster_finding("", problem)),
    );
    let critical = findings.iter().filter(|finding| finding.level == "critical").count();
    match format {
        Format::Json => {
            let checks: Vec<Value> = findings.iter().map(Finding::to_json).collect();
            let incidents: Vec<Value> = incidents.iter().map(Incident::to_json).collect();
            let report = json!({ "ok": critical == 0, "incidents": incidents, "checks": checks });
            output::line(&report.to_string())?;
        }
        Format::Text => print_report(&incidents, findings)?,
    }
    Ok(critical == 0)
}

/// Prints the incidents, and then the checks that they do not explain.
fn print_report(incidents: &[Incident], mut findings: Vec<Finding>) -> anyhow::Result<()> {
    let mut codes = findings.iter().filter_map(|finding| finding.code.as_deref());
    let has_warnings = codes.any(|code| WARNING_CODES.contains(&code));
    let mut problems = 0;
    for incident in incidents {
        let own: Vec<Finding> = findings.extract_if(.., |one| incident.explains(one)).collect();
        let is_critical = own.iter().any(|finding| finding.level == "critical");
        problems += usize::from(is_critical);
        incident.print(if is_critical { "critical" } else { "warning" }, &own)?;
    }
    if problems > 0 {
        // The passed checks of a few nodes would push the explanation off the screen.
        findings.retain(|finding| finding.level != "ok");
    }
    for finding in &findings {
        problems += usize::from(finding.level == "critical");
        finding.print()?;
    }
    output::line(&match problems {
        0 if has_warnings => "attention needed; see `sprawlctl warnings`".to_owned(),
        0 => "no problems found".to_owned(),
        1 => "1 problem found".to_owned(),
        _ => format!("{problems} problems found"),
    })
}

/// Returns a warning for each actor without an owner.
async fn ownerless_actors(client: &Client, node: &str) -> Vec<Finding> {
    let response = client.request_once(node, Method::GET, "/owners", None, Duration::ZERO).await;
    let body = response.map(|response| response.body).unwrap_or_default();
    let list = models::ActorList::read(&body);
    if !list.authentication {
        return Vec::new();
    }
    let finding = |actor: &models::Actor| {
        let kind = output::plain(&actor.kind);
        let name = output::plain(&actor.name);
        let advice = match kind.as_str() {
            "job" | "connector" | "mirror" => format!("run `sprawlctl owners take {kind} {name}`"),
            _ => "set it again".to_owned(),
        };
        Finding {
            node: node.to_owned(),
            subject: "/owners".to_owned(),
            level: "warning",
            code: Some("no_owner".to_owned()),
            detail: format!("{kind} {name} has no owner, so no grant or quota limits it"),
            advice: format!("as the principal that should own it, {advice}"),
            causes: &[],
        }
    };
    list.actors.iter().filter(|actor| actor.owner.is_none()).map(finding).collect()
}

fn cluster_finding(node: &str, problem: cluster::Problem) -> Finding {
    let cluster::Problem { detail, advice, causes } = problem;
    Finding {
        node: node.to_owned(),
        subject: CLUSTER_STATUS.to_owned(),
        level: "critical",
        code: None,
        detail,
        advice: advice.to_owned(),
        causes,
    }
}

fn endpoint_findings(
    node: &str,
    path: &str,
    advice: &str,
    result: Result<NodeResponse, RequestError>,
) -> Vec<Finding> {
    let finding = |level, detail: String, advice: &str| Finding {
        node: node.to_owned(),
        subject: path.to_owned(),
        level,
        code: None,
        detail,
        advice: advice.to_owned(),
        causes: &[],
    };
    let response = match result {
        Ok(response) if response.is_denied() => {
            let advice = "diagnose needs credentials with the role monitor";
            return vec![finding("critical", response.detail(), advice)];
        }
        Ok(response) => response,
        Err(RequestError::Rejected(why)) => return vec![finding("critical", why, "")],
        Err(failure) => {
            let advice = "start a node with `sprawl`, or choose another with -n http://HOST:PORT";
            let unreachable = finding("critical", failure.to_string(), advice);
            return vec![Finding { causes: &["nodes_down"], ..unreachable }];
        }
    };
    let mut all = Vec::new();
    for found in models::Health::read(&response.body).findings.unwrap_or_default() {
        let subject = output::plain(&found.subject);
        let is_critical =
            found.status == "critical" || CRITICAL_SUBJECTS.contains(&subject.as_str());
        let level = if is_critical { "critical" } else { "warning" };
        let detail = output::plain(&found.detail);
        let code = found.code;
        all.push(Finding { code, ..finding(level, format!("{subject}: {detail}"), "") });
    }
    if all.is_empty() {
        all.push(match response.status.is_success() {
            true => finding("ok", String::new(), ""),
            false => {
                Finding { causes: NODE_FAILURES, ..finding("critical", response.detail(), advice) }
            }
        });
    }
    all
}

impl Finding {
    fn print(&self) -> anyhow::Result<()> {
        let Self { node, subject, level, code, detail, advice, .. } = self;
        let mut text = format!("{level:8}  {node}{subject}");
        if !detail.is_empty() {
            text.push_str(&format!("  {detail}"));
        }
        text.extend(code.iter().map(|code| format!(" [{code}]")));
        if !advice.is_empty() {
            text.push_str(&format!("\n          {advice}"));
        }
        output::line(&text)
    }

    fn to_json(&self) -> Value {
        let Self { node, subject, level, code, detail, advice, .. } = self;
        json!({
            "node": node, "check": subject, "status": level, "detail": detail, "advice": advice,
            "code": code,
        })
    }
}

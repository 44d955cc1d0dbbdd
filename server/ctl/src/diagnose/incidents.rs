//! Merges the incidents that the nodes report, and lists each failed check under its root cause.

use serde_json::Value;

use super::{CLUSTER_STATUS, Finding};
use crate::models;
use crate::output::{self, plain};

/// A root cause that one or more nodes report.
pub(super) struct Incident {
    /// The entry of `incidents` in `/health`, with the symptoms of all these nodes.
    document: Value,
    nodes: Vec<String>,
}

/// Adds the incidents of a node's `/health`.
pub(super) fn collect(all: &mut Vec<Incident>, node: &str, health: &Value) {
    for document in models::Health::read(health).incidents {
        let reported = models::Incident::read(&document);
        let Some(known) = all.iter_mut().find(|one| one.report().cause == reported.cause) else {
            all.push(Incident { document, nodes: vec![node.to_owned()] });
            continue;
        };
        known.nodes.push(node.to_owned());
        if reported.status == "critical" {
            known.document["status"] = "critical".into();
        }
        let mut symptoms = known.report().symptoms;
        symptoms.retain(|symptom| !reported.symptoms.contains(symptom));
        symptoms.extend(reported.symptoms);
        known.document["symptoms"] = symptoms.into();
    }
    all.sort_by_key(|one| one.report().status != "critical");
}

impl Incident {
    /// Returns whether a check failed because of this incident.
    pub(super) fn explains(&self, finding: &Finding) -> bool {
        let is_own_node = self.nodes.contains(&finding.node);
        if let Some(code) = &finding.code {
            return is_own_node && self.has(code);
        }
        // A node that is down or stores nothing also fails the checks of other nodes.
        let is_affected = |code: &str| is_own_node || matches!(code, "nodes_down" | "disk_stalled");
        finding.causes.iter().any(|code| self.has(code) && is_affected(code))
    }

    /// Prints the incident, and under it the findings that it explains.
    pub(super) fn print(&self, level: &str, findings: &[Finding]) -> anyhow::Result<()> {
        let report = self.report();
        let code = plain(&report.code);
        output::line(&format!("{level:8}  {} [{code}]", plain(&report.cause)))?;
        for (field, text) in [("effect", &report.effect), ("remedy", &report.remedy)] {
            if let Some(text) = text {
                output::line(&format!("          {field}: {text}"))?;
            }
        }
        output::line(&format!("          reported by {}", self.nodes.join(", ")))?;
        let mut lines = Vec::new();
        for symptom in report.symptoms.iter().map(models::Finding::read) {
            lines.push(format!("{} [{}]", plain(&symptom.detail), plain(&symptom.code)));
        }
        for finding in findings.iter().filter(|finding| finding.code.is_none()) {
            let Finding { node, subject, detail, causes, .. } = finding;
            let line = match subject.as_str() {
                // The symptom with this code has said it.
                CLUSTER_STATUS if !causes.contains(&"nodes_down") => continue,
                CLUSTER_STATUS => detail.clone(),
                _ => format!("{node}{subject}: {detail}"),
            };
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
        lines.iter().try_for_each(|line| output::line(&format!("          - {line}")))
    }

    pub(super) fn to_json(&self) -> Value {
        let mut document = self.document.clone();
        document["nodes"] = self.nodes.clone().into();
        document
    }

    fn has(&self, code: &str) -> bool {
        let report = self.report();
        let mut symptoms = report.symptoms.iter().map(models::Finding::read);
        report.code.as_deref() == Some(code)
            || symptoms.any(|symptom| symptom.code.as_deref() == Some(code))
    }

    fn report(&self) -> models::Incident {
        models::Incident::read(&self.document)
    }
}

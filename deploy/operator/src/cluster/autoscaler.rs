//! Chooses the size of a cluster from its own scaling advice. Pure, like the planner.

use crate::resources::{Autoscaling, rfc3339};
use crate::sprawl::Advice;

/// The size that the cluster should have, and the reason.
#[derive(Debug)]
pub struct Decision {
    pub target: u32,
    pub reason: &'static str,
    pub message: String,
}

impl Decision {
    /// Returns whether the size follows the advice.
    pub fn follows_advice(&self) -> bool {
        matches!(self.reason, "Steady" | "Scaled")
    }
}

/// Returns the nearest size that the limits allow.
pub fn clamp(limits: &Autoscaling, size: u32) -> u32 {
    size.min(limits.max_replicas).min(affordable(limits)).max(limits.min_replicas)
}

/// Decides the size of a healthy cluster of `size` nodes. Times are in Unix seconds.
pub fn decide(
    limits: &Autoscaling,
    size: u32,
    advice: &Advice,
    scaled_at: i64,
    now: i64,
) -> Decision {
    let keep = |reason, message| Decision { target: size, reason, message };
    let advised = advice.recommended_nodes;
    if advice.current_nodes != size || (advice.partial && advised < size) {
        return keep("NoAdvice", "the advice does not cover all nodes yet".into());
    }
    let (action, wanted, cooldown) = if advised > size {
        ("scale_up", advised, limits.scale_up_cooldown_seconds)
    } else {
        ("scale_down", size - 1, limits.scale_down_cooldown_seconds)
    };
    let recommendation = advice.recommendations.iter().find(|one| one.action == action);
    let recommendation = match recommendation {
        Some(recommendation) if advised != size => recommendation,
        _ => return keep("Steady", "no change of size is advised".into()),
    };
    let advises = format!("the cluster advises {advised} nodes");
    let target = clamp(limits, wanted);
    let allowed_at = scaled_at + i64::from(cooldown);
    if recommendation.confidence < limits.min_confidence {
        keep("LowConfidence", format!("{advises}, with less confidence than minConfidence"))
    } else if target == size && advised < size {
        keep("AtMinimum", format!("{advises}, but minReplicas is {size}"))
    } else if target == size && size >= limits.max_replicas {
        keep("AtMaximum", format!("{advises}, but maxReplicas is {size}"))
    } else if target == size {
        keep("CostCeiling", format!("{advises}, but maxMonthlyCost allows {size}"))
    } else if now < allowed_at {
        keep("Cooldown", format!("{advises}, but the cooldown lasts until {}", rfc3339(allowed_at)))
    } else {
        let message = format!("scaling from {size} to {target} nodes: {}", recommendation.reason);
        Decision { target, reason: "Scaled", message }
    }
}

/// Returns the number of nodes that the cost ceiling allows.
fn affordable(limits: &Autoscaling) -> u32 {
    match (limits.max_monthly_cost, limits.node_monthly_cost) {
        // The margin keeps 0.3 / 0.1 from rounding down to 2.
        (Some(ceiling), Some(price)) if price > 0.0 => (ceiling / price + 1e-9) as u32,
        _ => u32::MAX,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::sprawl::Recommendation;

    fn limits() -> Autoscaling {
        serde_json::from_value(json!({"maxReplicas": 8})).expect("limits")
    }

    fn advice(current_nodes: u32, recommended_nodes: u32) -> Advice {
        let action = if recommended_nodes > current_nodes { "scale_up" } else { "scale_down" };
        let one = Recommendation { action: action.into(), confidence: 0.9, reason: "load".into() };
        Advice { recommendations: vec![one], recommended_nodes, current_nodes, partial: false }
    }

    fn outcome(limits: &Autoscaling, advice: &Advice, elapsed: i64) -> (u32, &'static str) {
        let decision = decide(limits, advice.current_nodes, advice, 0, elapsed);
        (decision.target, decision.reason)
    }

    #[test]
    fn grows_in_one_step_and_shrinks_by_one_node() {
        assert_eq!(outcome(&limits(), &advice(3, 6), 900), (6, "Scaled"));
        assert_eq!(outcome(&limits(), &advice(6, 3), 900), (5, "Scaled"));
        assert_eq!(outcome(&limits(), &advice(4, 4), 900), (4, "Steady"));
    }

    #[test]
    fn each_direction_has_its_cooldown() {
        assert_eq!(outcome(&limits(), &advice(3, 6), 299), (3, "Cooldown"));
        assert_eq!(outcome(&limits(), &advice(3, 6), 300), (6, "Scaled"));
        assert_eq!(outcome(&limits(), &advice(6, 5), 899), (6, "Cooldown"));
    }

    #[test]
    fn size_stays_within_the_limits() {
        assert_eq!(outcome(&limits(), &advice(6, 12), 900), (8, "Scaled"));
        assert_eq!(outcome(&limits(), &advice(8, 12), 900), (8, "AtMaximum"));
        assert_eq!(outcome(&limits(), &advice(3, 2), 900), (3, "AtMinimum"));
    }

    #[test]
    fn cost_ceiling_caps_the_size() {
        let node_monthly_cost = Some(0.1);
        let max_monthly_cost = Some(0.6);
        let limits = Autoscaling { node_monthly_cost, max_monthly_cost, ..limits() };
        assert_eq!(outcome(&limits, &advice(4, 8), 900), (6, "Scaled"));
        assert_eq!(outcome(&limits, &advice(6, 8), 900), (6, "CostCeiling"));
        assert_eq!(clamp(&limits, 8), 6);
    }

    #[test]
    fn doubtful_advice_is_ignored() {
        let strict = Autoscaling { min_confidence: 0.95, ..limits() };
        assert_eq!(outcome(&strict, &advice(3, 6), 900), (3, "LowConfidence"));
        let partial = Advice { partial: true, ..advice(6, 5) };
        assert_eq!(outcome(&limits(), &partial, 900), (6, "NoAdvice"));
        assert_eq!(decide(&limits(), 6, &advice(3, 5), 0, 900).reason, "NoAdvice");
    }
}

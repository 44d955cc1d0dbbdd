//! The plan of the coordinator world's clients.

use std::time::Duration;

use anyhow::bail;
use serde::{Deserialize, Serialize};

use crate::plan::SimRng;

/// The number of groups that a plan may use.
const GROUPS_MAX: usize = 2;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CoordinatorPlan {
    pub(super) members: Vec<MemberPlan>,
    /// The number of each producer's transactional id. Producers with the same id fence each other.
    pub(super) producers: Vec<usize>,
    /// The partitions of the first topic.
    pub(super) partitions: u32,
    /// The mean pause between two requests of a client.
    pub(super) pause_ms: u64,
    session_ms: u64,
    rebalance_ms: u64,
    /// The share of turns in which a client does something other than its next regular step.
    #[serde(default)]
    pub(super) mischief_percent: u64,
    /// The share of transactions that their producer ends while they still begin.
    #[serde(default)]
    pub(super) early_end_percent: u64,
    /// Whether the administrator deletes groups, and creates them again.
    #[serde(default)]
    pub(super) deletes_groups: bool,
    /// The members that change their protocol when they restart. They take the place of `members`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) rolling: Vec<RollingPlan>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) share_fetches: Option<ShareFetchPlan>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollingPlan {
    pub(super) is_static: bool,
    /// Whether the member keeps its partitions during a classic join.
    pub(super) is_cooperative: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ShareFetchPlan {
    pub(super) consumers: u64,
    pub(super) max_deliver: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MemberPlan {
    pub(super) group: usize,
    pub(super) protocol: Protocol,
    /// The number of a static member's instance id, which others may have too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instance: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Protocol {
    Classic,
    Consumer,
    Share,
}

impl CoordinatorPlan {
    pub(super) fn draw(rng: &mut SimRng) -> Self {
        use Protocol::{Classic, Consumer, Share};
        let protocols = [Classic, Classic, Classic, Consumer, Consumer, Consumer, Share];
        let usual = rng.pick(&protocols);
        // A run with few kinds of clients takes each kind further.
        let (member_count, producer_count) =
            rng.pick(&[(4, 0), (3, 0), (3, 0), (2, 0), (2, 1), (2, 1), (0, 2)]);
        let static_percent = rng.pick(&[0, 50, 100]);
        let mut members = Vec::new();
        for _ in 0..member_count {
            let protocol = if rng.percent(10) { rng.pick(&protocols) } else { usual };
            let is_static = protocol != Share && rng.percent(static_percent);
            let instance = is_static.then(|| rng.range(0, 19));
            members.push(MemberPlan { group: usize::from(rng.percent(5)), protocol, instance });
        }
        let mut plan = Self {
            members,
            producers: (0..producer_count).map(|_| rng.range(0, 3) as usize).collect(),
            partitions: rng.pick(&[1, 2, 2, 3]),
            pause_ms: rng.log_range(100, 300),
            session_ms: rng.range(1_000, 2_000),
            rebalance_ms: rng.pick(&[1_000, 1_000, 1_500, 3_500]),
            mischief_percent: rng.pick(&[5, 15, 30]),
            early_end_percent: 0,
            deletes_groups: rng.percent(15),
            rolling: Vec::new(),
            share_fetches: None,
        };
        if rng.percent(25) {
            plan.members.clear();
            plan.producers.clear();
            plan.mischief_percent = rng.pick(&[15, 30]);
            plan.partitions = rng.pick(&[2, 3, 4]);
            for _ in 0..rng.range(2, 4) {
                let is_static = rng.percent(static_percent / 2);
                plan.rolling.push(RollingPlan { is_static, is_cooperative: rng.percent(80) });
            }
        } else if rng.percent(10) {
            let consumers = rng.range(1, 3);
            plan.share_fetches =
                Some(ShareFetchPlan { consumers, max_deliver: rng.pick(&[2, 3, 5]) });
        }
        plan.early_end_percent = rng.pick(&[0, 20, 40]);
        plan
    }

    pub(super) fn check_ranges(&self) -> anyhow::Result<()> {
        if self.members.iter().any(|member| member.group >= GROUPS_MAX) {
            bail!("the group of a member must be below {GROUPS_MAX}");
        }
        if !self.rolling.is_empty() && !self.members.is_empty() {
            bail!("a plan with rolling members takes no other members");
        }
        for (name, value, min, max) in [
            ("consumers", self.share_fetches.map_or(1, |it| it.consumers), 1, 16),
            ("max_deliver", self.share_fetches.map_or(2, |it| it.max_deliver.into()), 2, 10),
            ("partitions", u64::from(self.partitions), 1, 64),
            ("pause_ms", self.pause_ms, 1, 60_000),
            ("session_ms", self.session_ms, 1_000, 60_000),
            ("rebalance_ms", self.rebalance_ms, 1_000, 60_000),
        ] {
            if !(min..=max).contains(&value) {
                bail!("{name} must be from {min} to {max}");
            }
        }
        Ok(())
    }

    pub(crate) fn has_rolling_members(&self) -> bool {
        !self.rolling.is_empty()
    }

    pub(crate) fn has_share_fetches(&self) -> bool {
        self.share_fetches.is_some()
    }

    pub(super) fn groups(&self) -> usize {
        self.members.iter().map(|member| member.group + 1).max().unwrap_or(1)
    }

    pub(super) fn session_timeout(&self) -> Duration {
        Duration::from_millis(self.session_ms)
    }

    pub(super) fn rebalance_timeout(&self) -> Duration {
        Duration::from_millis(self.rebalance_ms)
    }
}

impl MemberPlan {
    pub(super) fn instance(&self) -> Option<String> {
        self.instance.map(|number| format!("i{number}"))
    }
}

//! The coordinator world: Kafka's classic, consumer and share groups, offsets and transactions.
//!
//! The [`clients`] draw their requests at random, and misbehave. They check almost nothing. The
//! [`recorder`] notes each call as its coordinator executes it, with the state before and after,
//! and the [`rules`] judge every one of those transitions at the end of the run.

mod calls;
mod clients;
mod final_checks;
mod plan;
mod recorder;
mod rules;

use std::cell::RefCell;
use std::rc::Rc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use clients::{ClassicClient, ClientContext, ConsumerClient, ProducerClient};
pub(super) use plan::CoordinatorPlan;
use plan::{Protocol, RollingPlan, ShareFetchPlan};
pub(super) use recorder::Recorder;

use super::{Cluster, Workload};
use crate::plan::{ShrinkableParts, SimRng};

impl Workload for CoordinatorPlan {
    const MARKS: &'static [&'static str] = &[
        "classic-rebalance-begun",
        "ending-transaction-loaded",
        "producer-fenced",
        "revocation-awaited",
        "revocation-completed",
    ];
    const EVENTS: &'static [&'static str] = &[
        "aborted record",
        "classic assignment",
        "classic member expired",
        "classic member replaced",
        "classic member replaced in a join",
        "classic member replaced in a sync",
        "committed record",
        "consumer expired",
        "consumer replaced",
        "group downgraded",
        "group upgraded",
        "offset of a transaction",
        "offset read",
        "partition released",
        "poison record dead-lettered",
        "share heartbeat",
        "transaction timed out",
    ];
    const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[
            ("/tasks/workload/coordinator/members", 0),
            ("/tasks/workload/coordinator/producers", 0),
            ("/tasks/workload/coordinator/rolling", 0),
        ],
        options: &["/tasks/workload/coordinator/share_fetches"],
        numbers: &[("/tasks/workload/coordinator/partitions", 1)],
        magnitudes: &[],
        pauses: &["/tasks/workload/coordinator/pause_ms"],
    };

    fn sample(rng: &mut SimRng) -> Self {
        Self::draw(rng)
    }

    fn validate(&self) -> anyhow::Result<()> {
        self.check_ranges()
    }

    async fn run(self, cluster: Cluster) {
        let recorder = Rc::new(RefCell::new(Recorder::default()));
        cluster.record_calls(recorder.clone()).await;
        let context = ClientContext::create(cluster, self, recorder).await;
        let mut clients = vec![clients::administer(&context).boxed_local()];
        for (number, member) in context.plan.members.iter().enumerate() {
            clients.push(match member.protocol {
                Protocol::Classic => ClassicClient::new(&context, number).run().boxed_local(),
                Protocol::Consumer | Protocol::Share => {
                    ConsumerClient::new(&context, number).run().boxed_local()
                }
            });
        }
        for id in &context.plan.producers {
            clients.push(ProducerClient::new(&context, *id).run().boxed_local());
        }
        if !context.plan.rolling.is_empty() {
            clients.push(clients::roll_group(&context).boxed_local());
        }
        if let Some(plan) = context.plan.share_fetches {
            clients.push(clients::fetch_shares(&context, plan).boxed_local());
        }
        join_all(clients).await;
        final_checks::run(&context).await;
    }
}

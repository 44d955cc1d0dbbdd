//! The protocols world: one to three whole nodes, and a client that draws Kafka requests or MQTT
//! packets with all their versions and options. A model predicts every answer.
//!
//! The models follow the protocols' specifications and the manual, and use no code of the front
//! ends. They can be exact because no request has an unknown outcome: a run takes one step at a
//! time, and nodes restart and leaders move only between two steps. The cluster world has the
//! faults that strike during a request.
//!
//! A run ends at the first answer that differs from the model, which knows nothing after that.
//! `replay SEED --world protocols --log full` prints each request and each answer.

mod kafka;
mod mqtt;
mod plan;
mod records;
mod stage;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use madsim::runtime::Handle;

use plan::Protocol;
pub(crate) use plan::ProtocolsPlan;
use stage::Stage;

use super::{Outcome, simulate};
use crate::invariants::Findings;
use crate::plan::SimRng;
use crate::trace::RunOptions;

/// The address of the client's machine.
const CLIENT_IP: [u8; 4] = [10, 0, 1, 2];
/// RNG streams of the choice among the kinds of steps, and of the client.
const STEPS_STREAM: u64 = 46_001;
const CLIENT_STREAM: u64 = 46_002;

/// A client of one protocol, with its model.
trait ModelClient {
    /// A kind of step.
    type Step: Copy + std::fmt::Debug + Send + Sync + 'static;

    /// Each kind of step, with its usual weight.
    const STEPS: &[(Self::Step, u64)];

    /// Learns where the partitions are, at the start and whenever that has changed.
    fn on_placement(&mut self) -> impl Future<Output = Result<()>> + Send;

    /// Draws the requests of a step, and checks their answers.
    fn take(&mut self, step: Self::Step) -> impl Future<Output = Result<()>> + Send;

    /// Checks all that the model holds, and closes all connections.
    fn conclude(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// Returns the events that a long sweep must reach.
pub(crate) fn events() -> impl Iterator<Item = &'static str> {
    kafka::EVENTS.iter().chain(mqtt::EVENTS).chain(stage::EVENTS).copied()
}

/// Runs a plan on this thread. The outcome's `features` count the events.
pub(crate) fn run(plan: &ProtocolsPlan, options: RunOptions) -> Outcome {
    let plan = plan.clone();
    let until = options.until;
    let (outcome, ()) = simulate(plan.seed, options, |findings, observer| async move {
        let node = Handle::current().create_node().name("client").ip(CLIENT_IP.into()).build();
        let task = node.spawn(async move {
            let stage = Stage::start(&plan, findings.clone(), observer);
            until.drive(&findings, execute(&plan, &stage, &findings)).await;
            stage.finish().await
        });
        let counts: BTreeMap<_, _> = task.await.expect("the world's task is not cancelled");
        Handle::current().kill(node.id());
        let operations = counts.get("steps").copied().unwrap_or_default();
        let features = counts.into_iter().collect();
        let simulated = crate::time::elapsed();
        (Outcome { features, operations, simulated, ..Outcome::default() }, ())
    });
    outcome
}

async fn execute(plan: &ProtocolsPlan, stage: &Stage, findings: &Findings) {
    let rng = SimRng::new(plan.seed, CLIENT_STREAM);
    match plan.protocol {
        Protocol::Kafka => {
            if let Err(error) = take_steps(plan, stage, kafka::Client::new(stage, rng)).await {
                findings.violated("KafkaMatchesModel", format!("{error:#}"));
            }
        }
        Protocol::Mqtt => {
            if let Err(error) = take_steps(plan, stage, mqtt::Client::new(stage, rng)).await {
                findings.violated("MqttMatchesModel", format!("{error:#}"));
            }
        }
    }
}

async fn take_steps<C: ModelClient>(
    plan: &ProtocolsPlan,
    stage: &Stage,
    mut client: C,
) -> Result<()> {
    let mut rng = SimRng::new(plan.seed, STEPS_STREAM);
    // Each seed favours other kinds of steps, so that some runs go deep into each feature.
    let mut steps = Vec::new();
    for (step, weight) in C::STEPS {
        steps.extend(std::iter::repeat_n(*step, (weight * rng.pick(&[1, 1, 2, 5])) as usize));
    }
    for number in 0..plan.steps {
        let step = rng.pick(&steps);
        if plan.restarts.contains(&number) {
            let concluded = conclude(stage, &mut client).await;
            concluded.with_context(|| format!("before restart at step {number}"))?;
            stage.restart(number).await;
        }
        if stage.settle().await? {
            client.on_placement().await.with_context(|| format!("before step {number}"))?;
        }
        stage.log(|| format!("step {number}: {step:?}"));
        client.take(step).await.with_context(|| format!("step {number} ({step:?})"))?;
        stage.count("steps");
    }
    conclude(stage, &mut client).await.context("at the end")
}

/// Checks all that the model holds, including a topic that the latest step has created.
async fn conclude(stage: &Stage, client: &mut impl ModelClient) -> Result<()> {
    if stage.settle().await? {
        client.on_placement().await?;
    }
    client.conclude().await
}

/// Returns a drawn value in `percent` percent of the cases.
fn sometimes<T>(rng: &mut SimRng, percent: u64, draw: impl FnOnce(&mut SimRng) -> T) -> Option<T> {
    rng.percent(percent).then(|| draw(rng))
}

/// Picks one of the items, if there are any.
fn pick_from<T>(rng: &mut SimRng, items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut all = Vec::from_iter(items);
    let last = all.len().checked_sub(1)?;
    Some(all.swap_remove(rng.range(0, last as u64) as usize))
}

/// Fails unless a part of an answer is what the model predicts.
fn check_equal<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> Result<()> {
    anyhow::ensure!(found == expected, "{what} is {found:?}, but the model has {expected:?}");
    Ok(())
}

/// The time of the system, which the front ends use too.
fn now_ms() -> i64 {
    sprawl_server_formats::duration::wall_now().0 as i64
}

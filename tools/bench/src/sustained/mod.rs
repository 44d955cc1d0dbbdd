//! Measures sustained loads side by side with NATS JetStream, and with the baseline server in
//! `src/bin/baseline`. Each measurement starts fresh servers, and deletes their data when it ends.
//!
//! | Variable | Effect |
//! |---|---|
//! | `BENCH_SECONDS` | The duration of a measurement; 30 by default, at most 10 for a baseline |
//! | `BENCH_SYSTEMS` | A comma-separated subset of `sprawl`, `jetstream`, `baseline` and `append` |
//! | `BENCH_COUNTERS` | If 1, `perf` counts instructions, system calls and allocations |
//! | `BENCH_RESTART_GB` | The amount of payload stored before a restart; 20 by default |
//! | `NATS_SERVER`, `BENCH_SERVER` | The paths of the servers |

mod compare;
mod consume;
mod layers;
mod report;
mod restart;
mod soak;
mod topics;
mod workload;

use std::path::Path;

use anyhow::Context as _;

use self::compare::Comparison;
use self::workload::Workload;
use super::load::{BATCH_CONNECTIONS, CONNECTIONS, Encoding, Load};
use super::payload::Payload;
use super::runtime;
use super::settings::Settings;

/// The default of `BENCH_SECONDS`.
const SECONDS: f64 = 30.0;
/// Messages per request in the batched cases.
const BATCH: usize = 256;
/// The size and replication factor of a cluster.
const REPLICAS: usize = 3;

#[derive(Clone, Copy)]
enum Case {
    Batched,
    Json,
    Binary,
    Single,
    ClusterBatched,
    ClusterSingle,
    Layers,
    Consume,
    Topics,
    Soak,
    Restart,
}

const CASES: [(&str, Case); 11] = [
    ("batched", Case::Batched),
    ("json", Case::Json),
    ("binary", Case::Binary),
    ("single", Case::Single),
    ("cluster-batched", Case::ClusterBatched),
    ("cluster-single", Case::ClusterSingle),
    ("layers", Case::Layers),
    ("consume", Case::Consume),
    ("topics", Case::Topics),
    ("soak", Case::Soak),
    ("restart", Case::Restart),
];

/// Runs the named cases. Without names, runs all.
pub(crate) fn run(folder: &Path, names: &[&str]) -> anyhow::Result<()> {
    let mut cases = names.iter().copied().map(find_case).collect::<anyhow::Result<Vec<_>>>()?;
    if cases.is_empty() {
        cases.extend(CASES);
    }
    let settings = Settings::from_env(folder, SECONDS)?;
    let runtime = runtime()?;
    for (name, case) in cases {
        println!("\n### {name}\n");
        runtime.block_on(run_case(&settings, case)).with_context(|| format!("{name} failed"))?;
    }
    Ok(())
}

fn find_case(name: &str) -> anyhow::Result<(&'static str, Case)> {
    CASES.into_iter().find(|(known, _)| *known == name).with_context(|| {
        format!("unknown case '{name}'; expected {}", CASES.map(|(known, _)| known).join(", "))
    })
}

async fn run_case(settings: &Settings, case: Case) -> anyhow::Result<()> {
    let batched = Load::prebuilt(BATCH_CONNECTIONS, BATCH);
    let single = Load::prebuilt(CONNECTIONS, 1);
    let publish = |nodes: usize, load: Load| Comparison::of(nodes, Workload::Publish(load));
    match case {
        Case::Batched => publish(1, batched).with_append().with_baseline().run(settings).await,
        Case::Json => {
            let load = Load { payload: Payload::Json, ..batched };
            publish(1, load).with_append().run(settings).await
        }
        Case::Binary => {
            let load = Load { form: Encoding::Binary, ..batched };
            publish(1, load).without_jetstream().run(settings).await
        }
        Case::Single => publish(1, single).with_baseline().run(settings).await,
        Case::ClusterBatched => publish(REPLICAS, batched).with_baseline().run(settings).await,
        Case::ClusterSingle => publish(REPLICAS, single).with_baseline().run(settings).await,
        Case::Layers => layers::run(settings, single, batched).await,
        Case::Consume => Comparison::of(1, Workload::Consume).run(settings).await,
        Case::Topics => topics::run(settings).await,
        Case::Soak => soak::run(settings, batched).await,
        Case::Restart => restart::run(settings, batched).await,
    }
}

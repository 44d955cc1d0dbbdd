//! Adds a node's layers to the baseline one at a time, to show the cost of each. The step from the
//! last layer to Sprawl is the cost of everything that the baseline lacks.

use super::REPLICAS;
use super::compare::Comparison;
use super::report::{Measurement, print_header};
use super::workload::Workload;
use crate::activity::ActivityTable;
use crate::baseline::LAYERS;
use crate::load::Load;
use crate::settings::Settings;

/// The rows of one table so far.
#[derive(Default)]
struct Steps {
    first_rate: Option<f64>,
    /// The rate and the CPU time per message of the previous row.
    previous: Option<(f64, f64)>,
    /// For each row after the first, the CPU time that it adds.
    added_cpu: Vec<String>,
    activities: ActivityTable,
}

pub(super) async fn run(settings: &Settings, single: Load, batched: Load) -> anyhow::Result<()> {
    for nodes in [1, REPLICAS] {
        for (name, load) in [("Single messages", single), ("Batches", batched)] {
            println!("{name}. Processes: {nodes}.\n");
            compare(settings, Comparison::of(nodes, Workload::Publish(load))).await?;
            println!();
        }
    }
    Ok(())
}

async fn compare(settings: &Settings, comparison: Comparison) -> anyhow::Result<()> {
    print_header("layer", &["first row", "previous row"]);
    let mut steps = Steps::default();
    if settings.has_baseline {
        for layer in LAYERS {
            let measurement = comparison.measure_baseline(settings, layer).await?;
            steps.print_row(&format!("`{layer}`"), &measurement);
        }
    }
    if settings.has_sprawl {
        let measurement = comparison.measure_sprawl(settings, "fsync").await?;
        steps.print_row("Sprawl `fsync`", &measurement);
    }
    if !steps.added_cpu.is_empty() {
        println!("\nCPU added by each row, µs per message: {}", steps.added_cpu.join("; "));
    }
    steps.activities.print();
    Ok(())
}

impl Steps {
    fn print_row(&mut self, label: &str, measurement: &Measurement) {
        let rate = measurement.load.rate();
        let cpu = measurement.activity.cpu_micros();
        self.first_rate = self.first_rate.or(Some(rate));
        let previous_rate = self.previous.map(|(rate, _)| rate);
        measurement.print(label, &[self.first_rate, previous_rate]);
        if let Some((_, previous_cpu)) = self.previous {
            self.added_cpu.push(format!("{label} {:+.2}", cpu - previous_cpu));
        }
        self.previous = Some((rate, cpu));
        self.activities.add(label, &measurement.activity);
    }
}

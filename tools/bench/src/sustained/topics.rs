//! Compares publishing to 10,000 topics with publishing to one. Each message of a batch goes to the
//! next topic.

use super::report::print_header;
use super::workload::Workload;
use crate::activity::ActivityTable;
use crate::load::{BATCH_CONNECTIONS, Limit, Load, Topics};
use crate::node::Node;
use crate::nodes::Nodes;
use crate::settings::Settings;

/// Messages per request. It divides the number of topics, so that all get the same load.
const BATCH: usize = 1_000;
const TOPIC_COUNTS: [usize; 2] = [1, 10_000];

pub(super) async fn run(settings: &Settings) -> anyhow::Result<()> {
    print_header("topics", &["one topic"]);
    let mut one_topic = None;
    let mut activities = ActivityTable::default();
    for count in TOPIC_COUNTS {
        let data = settings.data_dir()?;
        let node = Node::start(data.path())?;
        let nodes = Nodes::at(std::slice::from_ref(&node.address));
        let topics = Topics::ByMessage(count);
        // The first message to each topic creates it.
        let creation = Load { topics, ..Load::of(1, BATCH) };
        creation.run(&nodes, Limit::RequestsPerConnection(count.div_ceil(BATCH))).await?;
        let load = Load { topics, ..Load::prebuilt(BATCH_CONNECTIONS, BATCH) };
        let measurement = Workload::Publish(load)
            .measure_with_allocations(&nodes, &[node.pid()], settings.duration)
            .await?;
        one_topic = one_topic.or(Some(measurement.load.rate()));
        measurement.print(&count.to_string(), &[one_topic]);
        activities.add(&format!("topics: {count}"), &measurement.activity);
    }
    activities.print();
    Ok(())
}

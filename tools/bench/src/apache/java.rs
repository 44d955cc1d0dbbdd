//! Runs Apache Kafka's brokers and performance tools from the class path in `KAFKA_CLASSPATH`.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use sprawl_launcher::{Process, reserve_port};

use super::cluster::Cluster;

/// The heap and collector with which Kafka's own scripts start a broker.
const BROKER_JVM: [&str; 4] = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"];
const CLUSTER_ID: &str = "c3ByYXdsLWJlbmNobWFyaw";
/// The number of records, of 100 bytes each, that the performance tools send and read.
const TOOL_RECORDS: usize = 5_000_000;

/// Starts brokers that are also controllers. Returns them with the address of the first.
pub(super) fn brokers(
    folder: &Path,
    count: usize,
    syncs: bool,
) -> anyhow::Result<(Vec<Process>, String)> {
    let address = |_| reserve_port().map(|port| format!("127.0.0.1:{port}"));
    let addresses = (0..2 * count).map(address).collect::<Result<Vec<_>, _>>()?;
    let (clients, controllers) = addresses.split_at(count);
    let voters: Vec<_> = controllers.iter().zip(0..).map(|(at, id)| format!("{id}@{at}")).collect();
    let mut brokers = Vec::new();
    for (id, (client, controller)) in clients.iter().zip(controllers).enumerate() {
        let data = folder.join(id.to_string());
        let settings = [
            format!("node.id={id}\nprocess.roles=broker,controller\nlog.dirs={}", data.display()),
            format!("listeners=PLAINTEXT://{client},CONTROLLER://{controller}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("controller.quorum.voters={}", voters.join(",")),
            format!("offsets.topic.replication.factor={count}\noffsets.topic.num.partitions=3"),
            format!("log.flush.interval.messages={}", if syncs { 1 } else { i64::MAX }),
            // Deleted topics must not fill the disk.
            "log.segment.delete.delay.ms=500\nlog.initial.task.delay.ms=0".to_owned(),
        ];
        let file = data.with_extension("properties");
        std::fs::write(&file, settings.join("\n"))?;
        let format = ["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c"];
        output(java()?.args(format).arg(&file))?;
        let mut command = java()?;
        command.args(BROKER_JVM).arg("kafka.Kafka").arg(file).stdout(Stdio::null());
        brokers.push(Process::spawn(&mut command)?);
    }
    Ok((brokers, clients.first().context("a cluster needs a node")?.clone()))
}

/// Returns the records per second of `ProducerPerformance` and `ConsumerPerformance`.
pub(super) async fn performance_tools(cluster: &mut Cluster) -> anyhow::Result<(f64, f64)> {
    let (topic, _) = cluster.create_topic(4).await?;
    let common = format!("--bootstrap-server {} --topic {topic}", cluster.address);
    let run = |tool: &str| {
        let line = format!("org.apache.kafka.tools.{tool} {common} --num-records {TOOL_RECORDS}");
        let report = output(java()?.args(line.split(' ')))?;
        report.lines().last().map(str::to_owned).context("the tool printed nothing")
    };
    let produced = run("ProducerPerformance --throughput -1 --record-size 100")?;
    ensure!(produced.starts_with(&format!("{TOOL_RECORDS} ")), "records are missing: {produced}");
    let consumed = run("ConsumerPerformance --timeout 60000")?;
    ensure!(consumed.contains(&format!(" {TOOL_RECORDS},")), "records are missing: {consumed}");
    let number = |word: Option<&str>| word.and_then(|it| it.parse().ok());
    // The consumer's last column leaves out the time for joining its group.
    let rates = number(produced.split(' ').nth(3)).zip(number(consumed.rsplit(' ').next()));
    rates.with_context(|| format!("unexpected reports: {produced}; {consumed}"))
}

fn java() -> anyhow::Result<Command> {
    let path = std::env::var_os("KAFKA_CLASSPATH");
    let mut command = Command::new("java");
    command.arg("-cp").arg(path.context("set KAFKA_CLASSPATH to the jars of Kafka 4.2 or later")?);
    command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error");
    Ok(command)
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().context("cannot run java")?;
    let [report, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{command:?} failed: {report}{errors}");
    Ok(report.into_owned())
}

//! `baseline`: the least that a server must do to acknowledge a replicated publish after a sync.
//!
//! It takes the HTTP requests that the benchmarks send to Sprawl, appends their bodies to one file,
//! copies them to its followers, and responds once all have synced. A [`Layer`] adds parts of a
//! node's work to that, so that the benchmarks can show the cost of each.
//!
//! It is not a broker: it has no topics, index, reads, recovery or elections. `sprawl-bench` starts
//! it, and reads the loopback address that it prints.

mod bare;
mod http;
mod ids;
mod layer;
mod log;
mod message;
mod publisher;
mod request;

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use self::layer::Layer;
use self::log::Log;

const USAGE: &str = "\
Usage: baseline leader LAYER FILE [FOLLOWER_ADDRESS…]
       baseline follower FILE

Creates FILE, listens on a free loopback port, and prints the address. Start the followers first.

Layers, each of which includes the work of those above it:
  bare     One thread that parses only enough HTTP to find the bodies
  http     hyper on Tokio, with a task per connection and a channel to the log
  json     Decodes the messages
  ids      Generates and hashes their ids, and looks them up in a table
  entries  Stores each message as a checksummed entry
  results  Responds with a result for each message";

/// The node's allocator, so that an allocation costs the same in both.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments.as_slice() {
        ["leader", layer, file, followers @ ..] => lead(layer.parse()?, Path::new(file), followers),
        ["follower", file] => log::follow(Path::new(file), &listen()?),
        _ => anyhow::bail!("invalid arguments\n\n{USAGE}"),
    }
}

fn lead(layer: Layer, file: &Path, followers: &[&str]) -> anyhow::Result<()> {
    let log = Log::create(file, followers)?;
    let listener = listen()?;
    listener.set_nonblocking(true)?;
    if layer == Layer::Bare {
        bare::serve(listener, log)
    } else {
        http::serve(listener, log, layer)
    }
}

/// Listens on a free loopback port, and prints the address.
fn listen() -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?);
    Ok(listener)
}

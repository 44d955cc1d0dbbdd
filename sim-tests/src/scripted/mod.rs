//! Scripted tests: ordinary tests that start simulated nodes, send them HTTP requests, inject
//! faults and advance time. `docs/simulation/scripted-tests.md` explains how to write one.

mod alerts;
mod appends;
mod authorization;
mod auto_split;
mod backups;
mod bootstrap;
mod delivery;
mod failover;
mod forwarding;
mod group_failover;
mod groups;
mod harness;
mod health;
mod membership;
mod mqtt_memory;
mod placement;
mod quotas;
mod reads;
mod retention;
mod sharing;
mod under_load;

//! Publishing, reading and settling messages, and the subscriptions that deliver them.

pub mod append;
pub mod consumer;
pub mod delivery_settings;
pub mod fetch;
pub mod lanes;
mod local_use;
pub mod origin;
mod prefetch;
pub mod prepare;
pub mod publish;
pub mod redrive;
mod redrive_chosen;
mod redrive_claims;
mod redrive_marks;
mod redrive_search;
pub mod settle;
pub mod start_position;
pub mod subscriptions;
pub(crate) mod tombstones;

use self::lanes::NodeLanes;
use crate::Service;

/// The operations that publish, read and settle messages.
#[derive(Clone, Copy, Debug)]
pub struct Messages<'a> {
    service: &'a Service,
    lanes: &'a NodeLanes,
}

impl<'a> Messages<'a> {
    pub(crate) fn new(service: &'a Service, lanes: &'a NodeLanes) -> Self {
        Self { service, lanes }
    }
}

/// The operations that send dead letters back to their topics.
#[derive(Clone, Copy, Debug)]
pub struct Redrives<'a> {
    service: &'a Service,
}

impl<'a> Redrives<'a> {
    pub(crate) fn new(service: &'a Service) -> Self {
        Self { service }
    }
}

/// The operations on subscriptions.
#[derive(Clone, Copy, Debug)]
pub struct Subscriptions<'a> {
    service: &'a Service,
}

impl<'a> Subscriptions<'a> {
    pub(crate) fn new(service: &'a Service) -> Self {
        Self { service }
    }
}

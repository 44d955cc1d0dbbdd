//! Publishing, reading and settling messages, and the subscriptions that deliver them.

pub mod admission;
pub mod append;
pub mod consumer;
pub mod delivery_settings;
pub mod fetch;
mod local_use;
pub mod origin;
mod prefetch;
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

use self::admission::AdmissionGate;
use crate::Service;

/// The operations that publish, read and settle messages.
#[derive(Clone, Copy, Debug)]
pub struct Messages<'a> {
    service: &'a Service,
    gate: &'a AdmissionGate,
}

impl<'a> Messages<'a> {
    pub(crate) fn new(service: &'a Service, gate: &'a AdmissionGate) -> Self {
        Self { service, gate }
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

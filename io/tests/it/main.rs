//! Integration tests of the I/O layer on real disks and sockets, in one binary.
#![cfg(not(madsim))]

mod contract;
mod damage;
mod folder;
mod full;
mod node;
mod objects;
mod peer;
mod seed_names;
mod trims;

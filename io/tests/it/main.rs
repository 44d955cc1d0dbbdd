//! Integration tests of the I/O layer on real disks and sockets, in one binary.
#![cfg(not(madsim))]

mod contract;
mod corruption;
mod encryption;
mod entries;
mod folder;
mod full_disk;
mod migration;
mod node;
mod objects;
mod peer;
mod seed_names;
mod segments;
mod stripes;
mod trims;

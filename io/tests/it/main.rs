//! Integration tests of the I/O layer on real disks and sockets, in one binary.
#![cfg(not(madsim))]

mod contract;
mod corruption;
mod encryption;
mod folder;
mod full_disk;
mod node;
mod objects;
mod peer;
mod seed_names;
mod trims;

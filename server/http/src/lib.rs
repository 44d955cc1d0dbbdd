//! The HTTP front end: the API, its connections, and the embedded web console.

pub mod api;
mod console;
pub mod message;
pub mod net;
pub mod problem;

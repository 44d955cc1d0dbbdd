//! The `--decode` option, with which the node decodes payloads by their registered schemas.

use clap::Args;

/// The choice of a command that prints messages between payloads and their decoded form.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct DecodeOption {
    /// Print payloads in the schema registry's wire format as JSON
    #[arg(long)]
    decode: bool,
}

impl DecodeOption {
    /// Returns the text to append to the query of a read.
    pub(crate) fn parameter(self) -> &'static str {
        if self.decode { "&decode=true" } else { "" }
    }
}

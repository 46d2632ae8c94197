//! The options that say how many nodes may run, as a vendor has licensed it.

use std::{error::Error, fs, path::Path, path::PathBuf};

use clap::Args;
use exosphere::{Builder, Node, PublicKey, ServeError, StartError};

/// The status that a node exits with that is one too many.
pub(crate) const ONE_TOO_MANY: u8 = 3;

#[derive(Args)]
pub(crate) struct Licensed {
    /// The file with the vendor's public key: without a licence of this vendor, one node runs.
    /// May be given many times, for a change of key.
    #[arg(long, value_name = "FILE")]
    license_key: Vec<PathBuf>,
    /// The file with the licences. The node reads it again when it changes.
    #[arg(long, value_name = "FILE", requires = "license_key")]
    license: Option<PathBuf>,
    /// Waits for a seat if none is free. The node is not ready until it has one. If it is the last node
    /// and has no store, its drain waits 17 s for a successor.
    #[arg(long, requires = "license_key")]
    standby: bool,
}

impl Licensed {
    /// A node that is under the limit which these options say. A product would have the vendor's key in
    /// it.
    pub(crate) fn apply(&self, builder: Builder) -> Result<Builder, Box<dyn Error>> {
        if self.license_key.is_empty() {
            return Ok(builder);
        }
        let named = |path: &Path, error: &dyn Error| format!("{}: {error}", path.display());
        let mut vendors = Vec::new();
        for path in &self.license_key {
            let key = fs::read(path).map_err(|error| named(path, &error))?;
            vendors.push(PublicKey::read(key).map_err(|error| named(path, &error))?);
        }
        let builder = builder.max_unlicensed_nodes(1, vendors).wait_for_seat(self.standby);
        let Some(path) = &self.license else { return Ok(builder) };
        Ok(builder.license_file(path))
    }
}

/// Logs each change of the licence in force. A product would turn its paid features on or off here.
#[expect(clippy::disallowed_methods, reason = "the example is no node")]
pub(crate) fn log_changes(node: &Node) {
    let mut changes = node.license_changes();
    tokio::spawn(async move {
        while let Some(license) = changes.next().await {
            match license {
                Some(license) => {
                    let grant = license.grant();
                    let features = &grant.features;
                    tracing::info!(seats = %grant.max_nodes, ?features, "the chat has a new licence");
                }
                None => tracing::info!("the chat has no licence any more"),
            }
        }
    });
}

/// Whether an error says that this node may not run beside those that do.
pub(crate) fn is_one_too_many(error: &(dyn Error + 'static)) -> bool {
    let start = error.downcast_ref::<StartError>();
    let serve = error.downcast_ref::<ServeError>();
    matches!(start, Some(StartError::MaxLicenses { .. } | StartError::LicenseNotInForce { .. }))
        || matches!(serve, Some(ServeError::MaxLicenses { .. }))
}

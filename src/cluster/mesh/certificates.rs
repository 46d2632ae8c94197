//! Follows the certificate files of a node, and warns before a certificate expires.

use std::{error::Error, iter::successors, sync::Arc};

use rustls::pki_types::UnixTime;
use tracing::{Span, info, info_span};

use crate::{
    base::{FileHashes, with_causes},
    cluster::{
        credentials::security::{PkiError, PkiFiles},
        link::LocalNode,
    },
    hub::{FileKind, Incident},
};

/// Starts to watch the certificate files. Without renewal, a node is cut off once its certificate expires.
pub(super) fn start_renewal(local: Arc<LocalNode>, files: PkiFiles) {
    let span = info_span!(parent: Span::current(), "certificate");
    let mut watch = local.hub.watched_files().watch(FileKind::PeerCertificate, files.certificate());
    let mut in_use = files.stamps(); // Now, because the files may change before the task first runs.
    local.hub.tasks().clone().spawn_essential("certificate", span, async move {
        let warnings = local.hub.warnings();
        while local.hub.tasks().until_cancelled(watch.due()).await.is_some() {
            let result = renew(&local, &files, &mut in_use);
            if let Err(error) = &result {
                let causes = successors(error.source(), |&cause| cause.source());
                let why = causes.last().map(ToString::to_string).unwrap_or_default();
                warnings.note(Incident::Certificate, why, error);
            } else if let Some((path, expiry)) = files.first_expiry(UnixTime::now()) {
                warnings.note(Incident::CertificateExpiry, path.display(), expiry);
            }
            watch.report(result.map_err(|error| with_causes(&error)));
        }
    });
}

/// Switches to the certificate files if they have changed. Validates unchanged files too, because a certificate
/// expires.
fn renew(local: &LocalNode, files: &PkiFiles, in_use: &mut FileHashes) -> Result<(), PkiError> {
    let stamps = files.stamps();
    // Unchanged files are loaded again only if all of them could be hashed.
    if stamps == *in_use && !stamps.are_complete() {
        return Ok(());
    }
    let identity = files.load(&local.cluster)?;
    if stamps != *in_use {
        local.endpoint_settings.lock().renew(&local.endpoint, &identity).map_err(PkiError::Made)?;
        *in_use = stamps;
        info!("new certificate in use for links to peers");
    }
    Ok(())
}

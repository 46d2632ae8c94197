//! Installs and removes licences in a running cluster, and records each change of the licence in force.
//!
//! The enforcer is the part of the node that knows the licences, and applies the one in force.

use std::io;

use tracing::{Span, warn};

use crate::{
    license::{InstallError, License, RemoveError},
    node::{Node, inspect::now_ms},
    report::AuditEntry,
};

impl Node {
    /// Installs a licence in the running cluster. It reaches all nodes within about a second. A licence that begins
    /// later applies from its first day.
    ///
    /// The token may be the bytes of a file. The node verifies it with the vendor keys of the application.
    /// To ask the user first, call [`license_losses`](Self::license_losses).
    ///
    /// With a [store](crate::Builder::store), the call blocks until this node's disk has the licence. Otherwise the licence
    /// lasts only while one node runs, and the node logs a warning: add it to the nodes'
    /// [licence file](crate::Builder::license_file) then.
    ///
    /// # Errors
    ///
    /// [`InstallError`] says why the licence is invalid, would never apply, or is not saved.
    pub fn install_license(&self, token: impl AsRef<[u8]>) -> Result<License, InstallError> {
        let license = self.install_unsaved(token.as_ref())?;
        match self.save_and_record("install a licence", &license) {
            Err(error) if self.inner.license_store.is_some() => {
                Err(InstallError::NotSaved { reason: error.to_string() })
            }
            _ => Ok(license),
        }
    }

    /// Removes the licence with this [id](License::id) from the running cluster, and returns it. The licence that it had
    /// replaced applies again.
    ///
    /// The nodes ignore the removed licence from then on, also in their files, until it is
    /// [installed](Self::install_license) again. They save a removal as they save an installed licence.
    ///
    /// # Errors
    ///
    /// [`RemoveError`]: the node has no such licence.
    pub fn remove_license(&self, id: &str) -> Result<License, RemoveError> {
        let license = self.remove_unsaved(id)?;
        let _ = self.save_and_record("remove a licence", &license); // It has warned.
        Ok(license)
    }

    /// Returns what the customer would lose by [installing](Self::install_license) a licence, as sentences for people:
    /// seats, features, or the customer's name. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`InstallError`] says why the licence cannot be installed.
    pub fn license_losses(&self, token: impl AsRef<[u8]>) -> Result<Vec<String>, InstallError> {
        let enforcer = self.inner.mesh.enforcer().ok_or(InstallError::Unlimited)?;
        enforcer.lock().losses(token.as_ref())
    }

    /// Installs a licence. The caller waits for the store, and writes the audit entry.
    pub(crate) fn install_unsaved(&self, token: &[u8]) -> Result<License, InstallError> {
        self.inner.mesh.enforcer().ok_or(InstallError::Unlimited)?.lock().install(token)
    }

    /// Removes a licence. The caller waits for the store, and writes the audit entry.
    pub(crate) fn remove_unsaved(&self, id: &str) -> Result<License, RemoveError> {
        self.inner.mesh.enforcer().ok_or(RemoveError::Unlimited)?.lock().remove(id)
    }

    /// Waits until the store has the licences that the node knows now.
    #[cfg(feature = "control")]
    pub(crate) async fn save_licenses(&self) -> io::Result<()> {
        self.inner.license_store.clone().ok_or_else(no_store)?.save_in_background().await
    }

    /// Starts the task that writes the changes of the licence in force to the audit log.
    pub(super) fn audit_licenses(&self, span: Span) {
        let Some(enforcer) = self.inner.mesh.enforcer() else { return };
        let mut licenses = enforcer.lock().license();
        let mut saved = enforcer.lock().saved();
        let node = self.clone();
        let auditing = async move {
            while let Some(enforcer) = node.inner.mesh.enforcer() {
                let entries = enforcer.lock().take_audit_entries();
                for entry in entries {
                    node.inner.audit.write(AuditEntry { node: node.id().to_string(), ..entry });
                }
                tokio::select! {
                    biased;
                    _ = licenses.changed() => {}
                    _ = saved.changed() => {}
                }
            }
        };
        let tasks = self.inner.hub.tasks().clone();
        self.inner.hub.tasks().spawn(span, async move {
            tasks.until_cancelled(auditing).await;
        });
    }

    /// Saves the licences in the store, and writes the application's action `what` on `license` to the audit log. If
    /// saving fails, warns and says so in the entry.
    fn save_and_record(&self, what: &str, license: &License) -> io::Result<()> {
        let store = self.inner.license_store.as_ref().ok_or_else(no_store);
        let mut detail = String::new();
        let saved = store.and_then(|store| store.save());
        if let Err(error) = &saved {
            detail = format!("not saved, because {error}");
            warn!(%error, "the change of licences is not saved: also make it in the nodes' licence file");
        }
        self.inner.audit.write(AuditEntry {
            at_ms: now_ms(),
            node: self.id().to_string(),
            who: "the application".to_owned(),
            what: what.to_owned(),
            target: license.id().to_owned(),
            done: true,
            detail,
            ..AuditEntry::default()
        });
        saved
    }
}

fn no_store() -> io::Error {
    io::Error::other("this node has no store")
}

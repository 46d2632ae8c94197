//! The secret of one user on one machine, for nodes without a configured secret.
//!
//! It is in the user's state directory, `$HOME/.local/state/exosphere/<cluster>.secret`. If that is unusable,
//! it is in the user's runtime directory, `$XDG_RUNTIME_DIR`. That is the second choice: it is emptied when the user
//! logs out, and the variable is not set for `cron`, `su` and system services.

use std::{env, error::Error, path::PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest;
use tracing::warn;

use super::{Secret, SecretError, hex};
use crate::base::system::files;

/// The directories that may hold the secret of a user.
#[derive(Debug, Default)]
struct UserDirs {
    state: Option<PathBuf>,
    runtime: Option<PathBuf>,
}

impl Secret {
    /// Returns the secret that all nodes of this user have for `cluster`, and creates it if there is none.
    pub(crate) fn of_user(cluster: &str) -> Result<Self, SecretError> {
        UserDirs::of_user().load(&file_name(cluster))
    }
}

impl UserDirs {
    /// Returns the current user's state and runtime directories, where the cluster secret may be stored.
    fn of_user() -> Self {
        let runtime =
            env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|dir| dir.is_absolute());
        let home = env::home_dir().filter(|home| home.is_absolute());
        Self {
            state: home.map(|home| home.join(".local/state")),
            runtime: runtime.or_else(files::usual_runtime_dir),
        }
    }

    /// Loads or creates the secret file `name`: in the state directory, or if that fails, in the runtime directory.
    fn load(&self, name: &str) -> Result<Secret, SecretError> {
        let load = |dir: &PathBuf| Secret::load_or_create(&dir.join("exosphere").join(name));
        let kept = self.state.as_ref().ok_or(SecretError::NoHome).and_then(load);
        match (kept, &self.runtime) {
            (Err(error), Some(runtime)) => {
                let error: &dyn Error = &error;
                warn!(error, "the cluster secret will be lost when this user logs out");
                load(runtime)
            }
            (kept, _) => kept,
        }
    }
}

/// Returns the name of a cluster's file. Distinct clusters have distinct files, whatever their names contain.
fn file_name(cluster: &str) -> String {
    let safe = encode(cluster);
    match safe.len() {
        0..=MAX_NAME => format!("{safe}.secret"),
        // No encoded name contains `~`.
        _ => {
            let digest = digest::digest(&digest::SHA256, cluster.as_bytes());
            format!("{}~{}.secret", &safe[..MAX_NAME / 2], hex(digest.as_ref()))
        }
    }
}

/// Encodes a name in letters, digits, `-` and `_`. Any other byte becomes `%` and two digits.
pub(crate) fn encode(name: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(name, ESCAPED).to_string()
}

/// The longest encoded name that is used in full.
const MAX_NAME: usize = 128;

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::proto::derived;

    /// A user with a home, and with a directory that exists while the user is logged in.
    struct User {
        home: TempDir,
        session: TempDir,
    }

    impl User {
        fn new() -> Self {
            Self { home: tempfile::tempdir().unwrap(), session: tempfile::tempdir().unwrap() }
        }

        fn state(&self) -> PathBuf {
            self.home.path().join(".local/state")
        }

        fn runtime(&self) -> PathBuf {
            self.session.path().into()
        }

        /// Returns the secret of a node that is started from a terminal.
        fn terminal(&self) -> Secret {
            load(Some(self.state()), Some(self.runtime()))
        }

        fn cron(&self) -> Secret {
            load(Some(self.state()), None)
        }
    }

    fn load(state: Option<PathBuf>, runtime: Option<PathBuf>) -> Secret {
        UserDirs { state, runtime }.load("chat.secret").unwrap()
    }

    #[test]
    fn nodes_of_one_user_share_one_secret_even_after_a_logout() {
        let mut user = User::new();
        let first = user.terminal();
        assert_eq!((user.cron(), user.terminal()), (first.clone(), first.clone()));
        user.session = tempfile::tempdir().unwrap();
        assert_eq!(user.terminal(), first);
    }

    /// Goal: a node meets one of 0.2.2, which always has the secret in this file.
    #[test]
    fn the_secret_is_the_file_in_the_state_directory() {
        let user = User::new();
        let file =
            |dir: PathBuf| Secret::load_or_create(&dir.join("exosphere/chat.secret")).unwrap();
        assert_ne!(file(user.runtime()), user.terminal());
        assert_eq!(file(user.state()), user.terminal());
    }

    #[test]
    fn a_user_without_a_writable_home_still_has_a_secret() {
        let user = User::new();
        let file = tempfile::NamedTempFile::new().unwrap();
        let missing = [None, Some(file.path().join("no-such-home"))];
        let [first, second] = missing.map(|state| load(state, Some(user.runtime())));
        assert_eq!(first, second);
        let nowhere = UserDirs::default().load("chat.secret").unwrap_err();
        assert!(matches!(nowhere, SecretError::NoHome), "{nowhere}");
    }

    #[test]
    fn a_cluster_name_cannot_move_the_secret_file_out_of_its_directory() {
        assert_eq!(file_name("chat"), "chat.secret");
        assert_eq!(file_name("../../etc/x"), "%2E%2E%2F%2E%2E%2Fetc%2Fx.secret");
        assert_eq!(file_name("caf\u{e9}"), "caf%C3%A9.secret");
        let (long, longer) = (file_name(&"n".repeat(500)), file_name(&"n".repeat(501)));
        assert!(long.len() < 255);
        assert_ne!(long, longer);
    }

    #[test]
    fn the_file_of_a_secret_has_the_released_name() {
        assert_eq!(file_name("chat room"), derived::text("secret file"));
        assert_eq!(file_name(&"a".repeat(128)), "a".repeat(128) + ".secret");
        assert_eq!(file_name(&"a".repeat(129)), derived::text("secret file, long"));
    }
}

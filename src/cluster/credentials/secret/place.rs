//! The secret of one user on one machine, for nodes without a configured secret.
//!
//! It is in the user's state directory, `$HOME/.local/state/exosphere/<cluster>.secret`. Earlier versions
//! kept it in `$XDG_RUNTIME_DIR` if that was set. That directory is emptied when the user logs out, and the
//! variable is not set for `cron`, `su` and system services. Nodes of both versions must meet, whichever
//! starts first. So a node uses a secret that it finds there, and stores its own there if there is none.

use std::{
    env,
    error::Error,
    path::{Path, PathBuf},
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest;
use tracing::{debug, warn};

use super::{Secret, SecretError, hex};
use crate::base::system::files;

/// The directories that may hold the secret of a user.
#[derive(Debug, Default)]
struct UserDirs {
    state: Option<PathBuf>,
    /// The directory in which earlier versions look first.
    runtime: Option<PathBuf>,
}

impl Secret {
    /// Returns the secret that all nodes of this user have for `cluster`, and creates it if there is none.
    /// There may be two secrets. Then the first one is that of earlier versions.
    pub(crate) fn of_user(cluster: &str) -> Result<Vec<Self>, SecretError> {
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

    /// Loads the secret from the file `name` in the state directory. A missing file is created, with the secret that an
    /// earlier version has left in the runtime directory if there is one.
    ///
    /// Returns two secrets if the directories disagree, that of the runtime directory first. If the state directory is
    /// unusable, uses only the runtime directory.
    fn load(&self, name: &str) -> Result<Vec<Secret>, SecretError> {
        let path = |dir: &PathBuf| dir.join("exosphere").join(name);
        let runtime = self.runtime.as_ref().map(path);
        let earlier = runtime.as_deref().and_then(|path| match Secret::load(path) {
            Ok(secret) => Some(secret),
            Err(error) => {
                // After `su`, the file is another user's.
                debug!(path = %path.display(), %error, "cannot load an earlier version's secret");
                None
            }
        });
        let state = self.state.as_ref().map(path).ok_or(SecretError::NoHome);
        let kept = state.and_then(|path| match &earlier {
            Some(secret) => Secret::load_or_store(&path, secret),
            None => Secret::load_or_create(&path),
        });
        match (earlier, kept, runtime) {
            (Some(earlier), Ok(kept), _) if earlier == kept => Ok(vec![kept]),
            (Some(earlier), Ok(kept), _) => Ok(vec![earlier, kept]),
            (None, Ok(kept), Some(path)) => Ok(share(kept, &path)),
            (None, Ok(kept), None) => Ok(vec![kept]),
            (earlier, Err(error), Some(path)) => {
                let error: &dyn Error = &error;
                warn!(error, "the cluster secret will be lost when this user logs out");
                Ok(vec![earlier.map_or_else(|| Secret::load_or_create(&path), Ok)?])
            }
            (_, Err(error), None) => Err(error),
        }
    }
}

/// Stores a secret where earlier versions look for it. If a node of such a version has just created a
/// different secret there, returns that secret first, then `kept`.
///
/// `kept` is the secret from the state directory, and `path` is the file in the runtime directory.
fn share(kept: Secret, path: &Path) -> Vec<Secret> {
    // `su` keeps `XDG_RUNTIME_DIR`, which then names another user's directory.
    if path.parent().and_then(Path::parent).is_some_and(files::is_of_another_user) {
        return vec![kept];
    }
    match Secret::load_or_store(path, &kept) {
        Ok(shared) if shared != kept => vec![shared, kept],
        Ok(_) => vec![kept],
        Err(error) => {
            debug!(%error, "cannot store the secret for earlier versions");
            vec![kept]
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

        /// Returns the secrets of a node that is started from a terminal.
        fn terminal(&self) -> Vec<Secret> {
            load(Some(self.state()), Some(self.runtime()))
        }

        fn cron(&self) -> Vec<Secret> {
            load(Some(self.state()), None)
        }

        /// Returns the secret of a node of the first version, which looks in one place only.
        fn released(&self, has_session: bool) -> Secret {
            let dir = if has_session { self.runtime() } else { self.state() };
            Secret::load_or_create(&dir.join("exosphere/chat.secret")).unwrap()
        }
    }

    fn load(state: Option<PathBuf>, runtime: Option<PathBuf>) -> Vec<Secret> {
        UserDirs { state, runtime }.load("chat.secret").unwrap()
    }

    #[test]
    fn nodes_of_one_user_share_one_secret_even_after_a_logout() {
        let mut user = User::new();
        let first = user.terminal();
        assert_eq!(first.len(), 1);
        assert_eq!((user.cron(), user.terminal()), (first.clone(), first.clone()));
        user.session = tempfile::tempdir().unwrap();
        assert_eq!(user.terminal(), first);
    }

    #[test]
    fn nodes_of_this_version_and_the_first_one_meet_whichever_starts_first() {
        for has_session in [true, false] {
            let user = User::new();
            let released = user.released(has_session);
            assert!(user.terminal().contains(&released));
            assert!(has_session || user.cron().contains(&released));

            let user = User::new();
            let ours = user.terminal();
            assert_eq!(vec![user.released(has_session)], ours);
        }
    }

    #[test]
    fn a_secret_of_an_earlier_version_survives_clearing_the_runtime_directory() {
        let mut user = User::new();
        let released = user.released(true);
        assert_eq!(user.terminal(), vec![released.clone()]);
        user.session = tempfile::tempdir().unwrap();
        assert_eq!((user.terminal(), user.cron()), (vec![released.clone()], vec![released]));
    }

    #[test]
    fn a_node_loads_the_secrets_from_both_locations_of_earlier_versions() {
        let user = User::new();
        let (by_terminal, by_cron) = (user.released(true), user.released(false));
        assert_eq!(user.terminal(), [by_terminal, by_cron.clone()]);
        assert_eq!(user.cron(), [by_cron]);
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

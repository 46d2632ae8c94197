//! The secret that the nodes of a cluster share: a node that has it is a member.
//!
//! A node without a configured secret uses a file of its user, and creates the file if it is missing. Several
//! nodes may do so at the same instant. Each writes a file of its own, and links it to the name that all of
//! them want. Only one of them succeeds, and the others read its file.
//!
//! On Unix, the node checks who else can access the file. On Windows, the file is as private as its folder.
//!
//! A file in a home directory is for its owner alone. Orchestrators hand over secrets in another way: as
//! files that root owns, often readable by everybody in the container, on a mount that nobody can write. The
//! node cannot change those files, so it uses them, and logs what an operator should change.

mod place;

use std::{
    fmt, fs, io,
    io::{Read, Write},
    path::{Path, PathBuf},
};

use argon2::{Algorithm, Argon2, Params, Version};
use ring::digest;
use thiserror::Error;
use tracing::warn;

use super::keys::random_bytes;
use crate::base::{
    system::files::{self, Access},
    text_encoding::{decode_exactly, is_blank},
};

pub(in crate::cluster) use self::place::encode;

/// A secret: 16 to 1,024 bytes, which should be random. Its debug form does not show them.
#[derive(Clone, Eq, PartialEq)]
pub(crate) struct Secret(Vec<u8>);

impl Secret {
    /// The shortest secret that cannot be guessed.
    const MIN_BYTES: usize = 16;

    /// The longest secret. A longer file is probably some other file.
    const MAX_BYTES: usize = 1024;

    /// How many bytes a new secret has.
    const NEW_BYTES: usize = 32;

    /// Returns the secret with these bytes.
    pub(crate) fn from_bytes(bytes: Vec<u8>) -> Result<Self, InvalidSecret> {
        match bytes.len() {
            0..Self::MIN_BYTES => Err(InvalidSecret::TooShort { bytes: bytes.len() }),
            _ if is_unmarked_utf16(&bytes) => Err(InvalidSecret::UnmarkedUtf16),
            Self::MIN_BYTES..=Self::MAX_BYTES => Ok(Self(bytes)),
            _ => Err(InvalidSecret::TooLong),
        }
    }

    /// Derives the secret of `cluster` from a passphrase, with Argon2id.
    ///
    /// This takes 64 MiB of memory and a fraction of a second, and so does every guess of an attacker.
    pub(crate) fn from_passphrase(passphrase: &str, cluster: &str) -> Result<Self, InvalidSecret> {
        if passphrase.len() < MIN_PASSPHRASE_BYTES {
            return Err(InvalidSecret::ShortPassphrase { bytes: passphrase.len() });
        }
        let params = Params::new(MEMORY_KIB, PASSES, LANES, Some(Self::NEW_BYTES));
        let params = params.expect("these costs are within the limits");
        // All nodes must derive the same secret, so only the cluster's name can make the salt unique.
        let salt = digest::digest(&digest::SHA256, &[SALT, cluster.as_bytes()].concat());
        let mut secret = vec![0; Self::NEW_BYTES];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(passphrase.as_bytes(), salt.as_ref(), &mut secret)
            .map_err(|_| InvalidSecret::TooLong)?;
        Self::from_bytes(secret)
    }

    /// Returns this secret first, then the others that its text becomes with or without a line end, a byte
    /// order mark or white space around it. Random bytes are not text, and have no other form.
    ///
    /// All bytes of a file are the secret, so `printf %s S` and `echo S` write two different ones. To people they
    /// are the same. So a node keeps the secret that it was given, and knows the others that the same text could
    /// have become. It accepts nodes that have one of those, and they accept it (see
    /// [`Identity`](crate::cluster::credentials::identity::TlsIdentity)).
    pub(crate) fn forms(self) -> Vec<Self> {
        let text = decode_exactly(&self.0).filter(|text| text.chars().all(is_text_char));
        let text = text.map(|text| text.trim_matches(is_blank).replace("\r\n", "\n"));
        let mut forms = vec![self];
        let text = text.unwrap_or_default();
        for form in [text.clone(), format!("{text}\n"), text.replace('\n', "\r\n") + "\r\n"] {
            if let Ok(form) = Self::from_bytes(form.into())
                && !forms.contains(&form)
            {
                forms.push(form);
            }
        }
        forms
    }

    /// Returns the secret in the file at `path`. If the file is missing, it is created with a new secret.
    ///
    /// The whole file is the secret, including a line end. See [`forms`](Self::forms).
    pub(crate) fn load_or_create(path: &Path) -> Result<Self, SecretError> {
        match Self::load(path) {
            Err(SecretError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Self(random_bytes::<{ Self::NEW_BYTES }>().to_vec()).store(path)?;
                Self::load(path)
            }
            loaded => loaded,
        }
    }

    /// Returns the bytes of the secret.
    pub(in crate::cluster) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Reads the secret. It is an error if others can access the file and the node's user could change that.
    fn load(path: &Path) -> Result<Self, SecretError> {
        let read = |source| SecretError::Read { path: path.into(), source };
        let file = files::open_any(path).map_err(read)?;
        if !file.metadata().map_err(read)?.is_file() {
            return Err(SecretError::NotAFile { path: path.into() });
        }
        if let Some(access) = files::access_to(&file).map_err(read)? {
            match access.check() {
                Ok(()) => {}
                Err(source) if access.is_tolerable() => {
                    warn!(path = %path.display(), "others may know the cluster secret: {source}");
                }
                Err(source) => return Err(SecretError::Exposed { path: path.into(), source }),
            }
        }
        let mut bytes = Vec::new();
        let limit = Self::MAX_BYTES as u64 + 1;
        file.take(limit).read_to_end(&mut bytes).map_err(read)?;
        Self::from_bytes(bytes).map_err(|source| SecretError::Invalid { path: path.into(), source })
    }

    /// Creates the secret file, unless another process creates it first.
    fn store(&self, path: &Path) -> Result<(), SecretError> {
        let create = |source| SecretError::Create { path: path.into(), source };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.unwrap_or_else(|| Path::new("."));
        files::create_private_dir(dir).map_err(create)?;
        // Write a temporary file and link it into place: nobody sees a partial secret, and none is overwritten.
        let own = dir.join(format!(".{}.new", hex(&random_bytes::<16>())));
        let linked = self.write_new(&own).and_then(|()| fs::hard_link(&own, path));
        let removed = fs::remove_file(&own);
        match linked {
            Ok(()) => removed.map_err(create),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(create(error)),
        }
    }

    /// Writes the secret to a file that must not exist.
    fn write_new(&self, path: &Path) -> io::Result<()> {
        let mut file = files::private_options().write(true).create_new(true).open(path)?;
        file.write_all(&self.0)?;
        file.sync_all()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |hex, byte| hex + &format!("{byte:02x}"))
}

/// Why bytes are not a secret. Trying again does not help.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum InvalidSecret {
    #[error("it has more than 1,024 bytes, so this is probably some other file")]
    TooLong,
    #[error("it has {bytes} bytes, and a passphrase needs at least 12")]
    ShortPassphrase { bytes: usize },
    #[error("it has {bytes} bytes, and needs at least 16 random ones")]
    TooShort { bytes: usize },
    #[error("it is UTF-16 without a byte order mark: save the same text as UTF-8")]
    UnmarkedUtf16,
}

/// Why there is no secret. The node was not started, and no secret was changed.
#[derive(Debug, Error)]
pub(crate) enum SecretError {
    /// The file does not hold a valid secret. Trying again does not help.
    #[error("the secret in {} is invalid", path.display())]
    Invalid { path: PathBuf, source: InvalidSecret },
    /// The user has no home directory. Trying again helps once HOME is set, or a secret or its path is configured.
    #[error(
        "this user has no home directory to keep a secret in: set HOME, or give the node a secret"
    )]
    NoHome,
    /// The path is not a regular file. Trying again does not help.
    #[error("{} is not a regular file, so it cannot hold a secret", path.display())]
    NotAFile { path: PathBuf },
    /// Other users can access the secret file, and may know the secret by now. Trying again helps once only the
    /// user that runs the node can access it.
    #[error("{} is not private", path.display())]
    Exposed { path: PathBuf, source: Exposure },
    /// The secret file cannot be read. Trying again helps once it can.
    #[error("cannot read the secret in {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The secret file cannot be created. Trying again helps once its directory is writable.
    #[error("{} does not exist, and a new secret cannot be stored there (is the directory writable?)", path.display())]
    Create { path: PathBuf, source: io::Error },
}

/// The shortest passphrase, in bytes.
const MIN_PASSPHRASE_BYTES: usize = 12;

/// The Argon2id cost parameters that RFC 9106 recommends where memory is scarce (section 4).
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;

const SALT: &[u8] = b"exosphere/v1 passphrase\0";

/// Returns whether the character can occur in typed text: any except control characters other than tab and line
/// ends.
fn is_text_char(c: char) -> bool {
    !c.is_control() || matches!(c, '\n' | '\r' | '\t')
}

/// Returns whether every other byte is zero, and the rest is text. Such bytes must not pass for random ones: their node
/// would not meet the nodes that have the same text as UTF-8.
fn is_unmarked_utf16(bytes: &[u8]) -> bool {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let is_zero_and_text = |zero: u8, letter: u8| zero == 0 && is_text_char(letter.into());
    let is_big_endian = pairs.iter().all(|&[first, second]| is_zero_and_text(first, second));
    let is_little_endian = pairs.iter().all(|&[first, second]| is_zero_and_text(second, first));
    rest.is_empty() && (is_big_endian || is_little_endian)
}

impl Access {
    /// Returns an error if the file's owner or mode exposes the secret. The node still uses the file if
    /// [`is_tolerable`](Self::is_tolerable).
    fn check(self) -> Result<(), Exposure> {
        let Self { owner, mode, reader, .. } = self;
        if owner != reader && owner != ROOT {
            return Err(Exposure::Owner { owner, reader });
        }
        // A node can read a file of root through the file's group.
        let is_provided_by_root = owner == ROOT && (reader != ROOT || self.is_read_only);
        // The forbidden permission bits: all of others, and the group's write bit or all of the group's bits.
        let private = if is_provided_by_root { 0o027 } else { 0o077 };
        match mode & private {
            0 => Ok(()),
            _ if is_provided_by_root => Err(Exposure::Mode { mode, recommended_mode: 0o440 }),
            _ => Err(Exposure::Mode { mode, recommended_mode: 0o600 }),
        }
    }

    /// Returns whether the node cannot correct the access rights, and others cannot change the secret.
    fn is_tolerable(self) -> bool {
        let is_of_root = self.owner == ROOT && self.reader != ROOT;
        self.is_read_only || is_of_root && self.mode & 0o022 == 0
    }
}

/// How a secret file is exposed to other users. Correct its mode or owner, and try again.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum Exposure {
    /// Others can read or write the file.
    #[error("other users can access it (mode {mode:o}): set its mode to {recommended_mode:o}")]
    Mode {
        /// Its permissions.
        mode: u32,
        /// The permissions that it should have.
        recommended_mode: u32,
    },
    /// It belongs to another user.
    #[error("it belongs to user {owner}, who can read it: let it belong to user {reader}")]
    Owner {
        /// The id of that user.
        owner: u32,
        /// The id of the user that the node runs as.
        reader: u32,
    },
}

const ROOT: u32 = 0;

#[cfg(test)]
mod tests {
    use std::{
        env,
        process::{Command, Stdio},
        sync::{Arc, Barrier},
    };

    use tempfile::TempDir;

    use super::*;

    fn dir() -> TempDir {
        tempfile::tempdir().unwrap()
    }

    #[cfg(unix)]
    fn mode(path: &Path) -> u32 {
        std::os::unix::fs::MetadataExt::mode(&fs::metadata(path).unwrap()) & 0o7777
    }

    /// Writes a file for its owner alone.
    fn write(path: &Path, bytes: &[u8]) {
        let mut options = files::private_options();
        options.write(true).create(true).truncate(true);
        options.open(path).unwrap().write_all(bytes).unwrap();
    }

    #[test]
    fn a_missing_secret_file_is_created_and_then_reused() {
        let dir = dir();
        let path = dir.path().join("state/exosphere/chat.secret");
        let secret = Secret::load_or_create(&path).unwrap();
        assert_eq!(secret.as_bytes().len(), 32);
        assert_eq!(Secret::load_or_create(&path).unwrap(), secret);
        #[cfg(unix)]
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        assert_eq!(
            fs::read_dir(path.parent().unwrap()).unwrap().count(),
            1,
            "no temporary file is left"
        );
    }

    /// Goal: nodes that start at the same instant agree on a secret.
    ///
    /// Method: many threads wait for each other, and then all load the same missing file.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "threads stand for processes here")]
    fn threads_that_start_at_once_have_the_same_secret() {
        for _ in 0..20 {
            let dir = dir();
            let barrier = Arc::new(Barrier::new(8));
            let threads = (0..8).map(|_| {
                let (path, barrier) = (dir.path().join("new/chat.secret"), barrier.clone());
                std::thread::spawn(move || {
                    barrier.wait();
                    Secret::load_or_create(&path).unwrap()
                })
            });
            let threads: Vec<_> = threads.collect();
            let mut secrets = threads.into_iter().map(|thread| thread.join().unwrap());
            let first = secrets.next().unwrap();
            assert!(secrets.all(|secret| secret == first));
            assert_eq!(fs::read_dir(dir.path().join("new")).unwrap().count(), 1);
        }
    }

    /// Goal: processes that start at the same instant agree on a secret, too.
    ///
    /// Method: three processes run this very test. A variable makes them load the secret and end.
    #[test]
    fn three_processes_that_start_at_once_have_the_same_secret() {
        const PATH: &str = "EXOSPHERE_TEST_SECRET";
        if let Some(path) = env::var_os(PATH) {
            let secret = Secret::load_or_create(Path::new(&path)).unwrap();
            println!("secret={}", hex(secret.as_bytes()));
            return;
        }
        let dir = dir();
        let path = dir.path().join("new/chat.secret");
        let child = |_| {
            Command::new(env::current_exe().unwrap())
                .args(["--nocapture", "three_processes_that_start_at_once_have_the_same_secret"])
                .env(PATH, &path)
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap()
        };
        let children: Vec<_> = (0..3).map(child).collect();
        let stored = format!("secret={}", hex(&children_done(children, &path)));
        assert_eq!(stored.len(), "secret=".len() + 64);
    }

    /// Waits for the children, and checks that each has printed the stored secret. Returns that secret.
    fn children_done(children: Vec<std::process::Child>, path: &Path) -> Vec<u8> {
        let outputs: Vec<_> =
            children.into_iter().map(|child| child.wait_with_output().unwrap()).collect();
        let stored = fs::read(path).unwrap();
        for output in outputs {
            let output = String::from_utf8(output.stdout).unwrap();
            assert!(output.contains(&format!("secret={}", hex(&stored))), "{output}");
        }
        stored
    }

    #[cfg(unix)]
    #[test]
    fn a_file_that_others_can_read_is_refused() {
        use std::os::unix::fs::PermissionsExt;

        let dir = dir();
        let path = dir.path().join("chat.secret");
        write(&path, &[7; 32]);
        let set_mode = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        for open in [0o640, 0o604, 0o620, 0o601, 0o660] {
            set_mode(open);
            let error = Secret::load_or_create(&path).unwrap_err();
            let exposed = Exposure::Mode { mode: open, recommended_mode: 0o600 };
            assert!(matches!(error, SecretError::Exposed { source, .. } if source == exposed));
        }
        for closed in [0o600, 0o400] {
            set_mode(closed);
            assert_eq!(Secret::load_or_create(&path).unwrap().as_bytes(), [7; 32]);
        }
    }

    #[test]
    fn a_secret_that_is_too_short_or_too_long_is_refused() {
        let dir = dir();
        let path = dir.path().join("chat.secret");
        write(&path, &[7; 15]);
        let error = Secret::load_or_create(&path).unwrap_err();
        let short = InvalidSecret::TooShort { bytes: 15 };
        assert!(matches!(error, SecretError::Invalid { source, .. } if source == short));
        write(&path, &[7; 1025]);
        let error = Secret::load_or_create(&path).unwrap_err();
        let long = InvalidSecret::TooLong;
        assert!(matches!(error, SecretError::Invalid { source, .. } if source == long));
        assert!(Secret::from_bytes(vec![7; 16]).is_ok());
        assert!(Secret::from_bytes(vec![7; 1024]).is_ok());
    }

    #[test]
    fn a_path_that_is_not_a_regular_file_is_refused() {
        let dir = dir();
        let error = Secret::load_or_create(dir.path()).unwrap_err();
        assert!(matches!(error, SecretError::NotAFile { .. }), "{error:?}");
        if cfg!(unix) {
            let error = Secret::load_or_create(Path::new("/dev/null")).unwrap_err();
            assert!(matches!(error, SecretError::NotAFile { .. }), "{error:?}");
        }
    }

    #[test]
    fn the_error_names_the_file_that_cannot_be_created() {
        let dir = dir();
        let file = dir.path().join("file");
        write(&file, b"");
        let mut paths = vec![file.join("chat.secret")];
        if cfg!(target_os = "linux") {
            paths.push("/proc/exosphere/chat.secret".into());
        }
        for path in paths {
            let text = Secret::load_or_create(&path).unwrap_err().to_string();
            assert!(text.contains(&*path.to_string_lossy()), "{text}");
        }
    }

    #[test]
    fn the_debug_form_does_not_show_the_secret() {
        let secret = Secret::from_bytes(vec![7; 32]).unwrap();
        assert_eq!(format!("{secret:?}"), "Secret(..)");
    }

    #[test]
    fn a_passphrase_gives_each_cluster_one_secret() {
        let secret = |passphrase, cluster| Secret::from_passphrase(passphrase, cluster).unwrap();
        let ours = secret("correct horse battery", "chat");
        assert_eq!(ours, secret("correct horse battery", "chat"));
        assert_ne!(ours, secret("correct horse battery", "game"));
        assert_ne!(ours, secret("correct horse batterz", "chat"));
    }

    #[test]
    fn a_short_passphrase_is_refused() {
        let refused = Secret::from_passphrase("hunter2hunt", "chat");
        assert_eq!(refused, Err(InvalidSecret::ShortPassphrase { bytes: 11 }));
    }

    fn forms(bytes: &[u8]) -> Vec<Secret> {
        Secret::from_bytes(bytes.to_vec()).unwrap().forms()
    }

    #[test]
    fn the_forms_of_a_text_secret_list_its_exact_bytes_before_the_variants() {
        let text = "a secret of our own";
        let utf16 =
            format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let plain = forms(text.as_bytes());
        assert_eq!(plain.len(), 3);
        for saved in [
            format!("{text}\n").into_bytes(),
            format!("{text}\r\n").into_bytes(),
            format!("\u{feff}{text}").into_bytes(),
            format!("{text}\u{a0}\n\n").into_bytes(),
            utf16,
        ] {
            let forms = forms(&saved);
            assert_eq!(forms[0].as_bytes(), saved);
            assert!(plain.iter().all(|form| forms.contains(form)), "{}", saved.escape_ascii());
            assert!(forms.len() <= 4);
        }
        let lines = |end: &str| forms(["first line", "second line", ""].join(end).as_bytes());
        assert!(lines("\n").iter().all(|form| lines("\r\n").contains(form)));
    }

    #[test]
    fn utf_16_without_a_byte_order_mark_is_refused_but_other_zeros_are_not() {
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let saved = "a secret of our own\r\n".encode_utf16().flat_map(order).collect();
            assert_eq!(Secret::from_bytes(saved), Err(InvalidSecret::UnmarkedUtf16));
        }
        for binary in [[0, 0].repeat(16), [7, 0].repeat(16), b"\0abc".repeat(8)] {
            assert_eq!(forms(&binary), [Secret(binary)]);
        }
    }

    #[test]
    fn random_and_short_secrets_have_no_white_space_variants() {
        assert_eq!(forms(&[7; 32]).len(), 1);
        assert_eq!(forms(b"\xfe0123456789abcdef\n").len(), 1);
        // Without its line end, this text would be too short.
        let short = forms(b"fifteen letters\n");
        assert!(short.iter().all(|form| form.as_bytes().len() >= 16), "{}", short.len());
    }

    /// Returns what happens to a file: it is used, used with a warning, or refused.
    fn used(owner: u32, mode: u32, reader: u32, is_read_only: bool) -> &'static str {
        let access = Access { owner, mode, reader, is_read_only };
        match (access.check(), access.is_tolerable()) {
            (Ok(()), _) => "used",
            (Err(_), true) => "warned of",
            (Err(_), false) => "refused",
        }
    }

    #[test]
    fn a_secret_file_in_a_home_directory_must_be_private_to_its_owner() {
        for reader in [ROOT, 1000] {
            for mode in [0o600, 0o400] {
                assert_eq!(used(reader, mode, reader, false), "used", "{mode:o}");
            }
            for mode in [0o640, 0o604, 0o620, 0o601, 0o660, 0o644] {
                assert_eq!(used(reader, mode, reader, false), "refused", "{mode:o}");
            }
            assert_eq!(used(1001, 0o600, reader, false), "refused");
        }
    }

    #[test]
    fn a_file_of_root_is_used_with_a_warning_if_everybody_can_read_it() {
        for (reader, is_read_only) in [(1000, true), (1000, false), (ROOT, true)] {
            let used = |mode| used(ROOT, mode, reader, is_read_only);
            assert_eq!((used(0o400), used(0o440)), ("used", "used"));
            assert_eq!((used(0o444), used(0o644)), ("warned of", "warned of"));
        }
        // Anybody could change the file.
        assert_eq!(used(ROOT, 0o666, 1000, false), "refused");
        assert_eq!(used(ROOT, 0o666, 1000, true), "warned of");
    }

    #[test]
    fn a_file_of_another_user_is_used_if_its_mount_is_read_only() {
        assert_eq!(used(1001, 0o600, 1000, true), "warned of");
        assert_eq!(used(1001, 0o644, ROOT, true), "warned of");
        assert_eq!(used(1001, 0o644, 1000, false), "refused");
    }
}

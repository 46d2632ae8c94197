//! Files and directories: who may access them, and how they reach the disk.
//!
//! Windows has no modes. A new file or directory inherits the access rights of its folder there.

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// The access rights to a file on Unix.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Access {
    pub(crate) owner: u32,
    pub(crate) mode: u32,
    /// The user that the node runs as.
    pub(crate) reader: u32,
    /// True if the file is on a mount that is read-only for the node.
    pub(crate) is_read_only: bool,
}

#[cfg(unix)]
mod unix {
    use std::{
        fs::{DirBuilder, File, OpenOptions},
        io,
        os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
        path::{Path, PathBuf},
    };

    use rustix::{
        fs::{OFlags, StatVfsMountFlags, fstatvfs},
        io::Errno,
        process::geteuid,
    };

    use super::Access;

    /// The error codes for a process, and for a system, that has as many files open as it may.
    pub(crate) const TOO_MANY_OPEN: &[i32] =
        &[Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];

    /// Creates a directory and its missing parents, for their owner alone.
    pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    /// Returns options with which a new file is for its owner alone.
    pub(crate) fn private_options() -> OpenOptions {
        let mut options = OpenOptions::new();
        options.mode(0o600);
        options
    }

    /// Opens whatever is at `path` for reading, so that the caller can check that it is a regular file.
    pub(crate) fn open_any(path: &Path) -> io::Result<File> {
        // Without `NONBLOCK`, opening a pipe would wait for its writer.
        let flags = (OFlags::NONBLOCK | OFlags::NOCTTY).bits();
        OpenOptions::new().read(true).custom_flags(flags as i32).open(path)
    }

    /// Waits until the entries of a directory are on the disk. Some file systems have no such call, and say so by `EINVAL`.
    pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
        match File::open(path)?.sync_all() {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    /// Returns whether an open file has lost its name, so that what is written to it is lost.
    pub(crate) fn is_removed(file: &File) -> io::Result<bool> {
        Ok(file.metadata()?.nlink() == 0)
    }

    /// Returns an open file's owner and permission bits, this process's user (`reader`), and whether the file system is
    /// read-only. On Unix, the result is never `None`.
    pub(crate) fn access_to(file: &File) -> io::Result<Option<Access>> {
        let facts = file.metadata()?;
        let flags = fstatvfs(file)?.f_flag;
        Ok(Some(Access {
            owner: facts.uid(),
            mode: facts.mode() & 0o7777,
            reader: geteuid().as_raw(),
            is_read_only: flags.contains(StatVfsMountFlags::RDONLY),
        }))
    }

    /// Returns the directory that `XDG_RUNTIME_DIR` usually names, if it exists.
    pub(crate) fn usual_runtime_dir() -> Option<PathBuf> {
        let user = geteuid().as_raw();
        Some(PathBuf::from(format!("/run/user/{user}"))).filter(|dir| dir.is_dir())
    }
}

#[cfg(windows)]
mod windows {
    use std::{
        fs::{self, File, OpenOptions},
        io,
        os::windows::fs::OpenOptionsExt,
        path::{Path, PathBuf},
    };

    use super::Access;

    /// `ERROR_TOO_MANY_OPEN_FILES`.
    pub(crate) const TOO_MANY_OPEN: &[i32] = &[4];

    /// Without this flag, opening a directory fails with "access denied".
    const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

    pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    pub(crate) fn private_options() -> OpenOptions {
        OpenOptions::new()
    }

    pub(crate) fn open_any(path: &Path) -> io::Result<File> {
        OpenOptions::new().read(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
    }

    /// Does nothing: Windows documents no way to sync a directory.
    pub(crate) fn sync_dir(_: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns false: stable Rust cannot read the number of a file's names.
    pub(crate) fn is_removed(_: &File) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns `None`: access control lists are not read.
    pub(crate) fn access_to(_: &File) -> io::Result<Option<Access>> {
        Ok(None)
    }

    pub(crate) fn usual_runtime_dir() -> Option<PathBuf> {
        None
    }
}

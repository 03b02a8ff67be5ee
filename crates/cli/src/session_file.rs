//! Stores a session in a file: its token in base64, on one line.
//!
//! ```text
//!   command a ── read ── request ── lock │ read again, merge, write a temporary file, rename │ unlock
//!   command b ──── read ── request ──────────────────────────────────────────────────── lock │ ...
//! ```
//!
//! Invariants: the file is always empty or holds a complete token, even if a command is killed. The token
//! covers the operations of all commands that share the file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use latitude_client::Session;
use latitude_types::{Error, Reason};

use crate::failure::Failure;
use crate::input;

/// The size limit of the file, which exceeds any token in base64.
const FILE_LEN_MAX: usize = 128 * 1024;
/// Only the owner has access. Anyone with the token can delay the session's operations, but cannot read data.
const MODE: u32 = 0o600;

/// A session that is stored in a file.
#[derive(Debug)]
pub(crate) struct SessionFile {
    path: PathBuf,
    session: Session,
    /// The token that this process last read from the file or wrote to it.
    saved: Option<String>,
}

impl SessionFile {
    /// Reads the session. A missing or empty file starts a new one. The file is created on the first save.
    ///
    /// # Errors
    /// A usage error if the file cannot be read or its directory is missing; [`Reason::TokenInvalid`] if it
    /// does not contain a token.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        // Resolve a symbolic link once, so that the rename replaces its target.
        let path = match fs::canonicalize(path) {
            Ok(path) => path,
            Err(_) => path.to_path_buf(),
        };
        let wrong = |why: &dyn std::fmt::Display| {
            Failure::Usage(format!("the session file {} cannot be used: {why}", path.display()))
        };
        match fs::metadata(&path) {
            // A save would replace it with a regular file.
            Ok(found) if !found.is_file() => return Err(wrong(&"it is not a regular file")),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Fail now instead of after a write has been applied.
                if !directory(&path).is_dir() {
                    return Err(wrong(&"its directory does not exist"));
                }
            }
            Err(error) => return Err(wrong(&error)),
        }
        let session = match File::open(&path) {
            Ok(mut file) => read(&mut file, &path)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Session::new(),
            Err(error) => return Err(wrong(&error)),
        };
        Ok(Self { saved: session.token(), path, session })
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// Saves the session, merged with any updates that other commands have written to the file.
    ///
    /// # Errors
    /// If the file cannot be updated. The message states that the request succeeded, and includes the token.
    pub(crate) fn save(&mut self) -> Result<(), Failure> {
        let token = self.session.token();
        if token == self.saved {
            return Ok(());
        }
        self.saved = self.join_and_replace().with_context(|| {
            format!(
                "the request was served, but the session cannot be saved to {} (its token is {})",
                self.path.display(),
                token.as_deref().unwrap_or("unknown"),
            )
        })?;
        Ok(())
    }

    /// Merges the file's token into the session and replaces the file. Returns the merged token.
    fn join_and_replace(&self) -> anyhow::Result<Option<String>> {
        let mut locked = lock(&self.path)?;
        let others = read(&mut locked, &self.path).map_err(|failure| anyhow!("{failure}"))?;
        // The session continues the saved token. A join with it would restore the dependencies that nodes have removed.
        if others.token() != self.saved {
            self.session.join(&others)?;
        }
        let joined = self.session.token();
        replace(&self.path, joined.as_deref().unwrap_or_default())?;
        Ok(joined)
    }
}

/// Loads a session from a file name or a token.
///
/// # Errors
/// [`Reason::TokenInvalid`] if it is neither.
pub(crate) fn session_of(text: &str) -> Result<Session, Failure> {
    let path = Path::new(text);
    if path.exists() {
        return load(path);
    }
    Session::from_token(text).map_err(|error| {
        let message =
            format!("there is no file {text:?}, and it is not a valid token: {}", error.message);
        Failure::Request(Error { message, ..error })
    })
}

/// Loads the session from a file that must exist.
///
/// # Errors
/// A usage error if the file cannot be read; [`Reason::TokenInvalid`] if it holds no token.
pub(crate) fn load(path: &Path) -> Result<Session, Failure> {
    let mut file = File::open(path)
        .map_err(|error| Failure::Usage(format!("{} cannot be read: {error}", path.display())))?;
    read(&mut file, path)
}

/// The parent directory of a file.
fn directory(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

fn read(file: &mut File, path: &Path) -> Result<Session, Failure> {
    let wrong = |why: &str| {
        let message =
            format!("the file {} does not contain a session token: {why}", path.display());
        Failure::Request(Error::new(Reason::TokenInvalid, message))
    };
    let text = input::text(file, FILE_LEN_MAX).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::FileTooLarge => wrong(&error.to_string()),
        _ => Failure::Usage(format!("{} cannot be read: {error}", path.display())),
    })?;
    if text.trim().is_empty() {
        return Ok(Session::new());
    }
    Session::from_token(text.trim()).map_err(|error| wrong(&error.message))
}

/// Opens or creates the file, and locks it against concurrent saves.
fn lock(path: &Path) -> io::Result<File> {
    loop {
        let mut options = OpenOptions::new();
        let file =
            options.read(true).write(true).create(true).truncate(false).mode(MODE).open(path)?;
        file.lock()?;
        // The previous holder of the lock may have replaced the file.
        let held = file.metadata()?;
        match fs::metadata(path) {
            Ok(now) if (now.dev(), now.ino()) == (held.dev(), held.ino()) => return Ok(file),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
}

/// Atomically replaces the file with this line. It does not sync: after a power failure, the session only
/// loses its most recent operations.
fn replace(path: &Path, line: &str) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = directory(path).join(format!(".{name}.{}", std::process::id()));
    // A killed process with the same pid may have left this file. The lock guarantees that no other process
    // uses it.
    let _ = fs::remove_file(&temporary);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&temporary)?;
    let written = writeln!(file, "{line}").and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use latitude_consistency::Token;
    use latitude_types::{
        ClusterId, ClusterIdentity, CommitTimestamp, Epoch, NodeId, RangeId, Timestamp,
    };

    use super::*;
    use crate::exit::Exit;
    use crate::text::to_base64;

    /// A session that has observed an entry of this range.
    fn met(range: u64) -> Session {
        let mut token = Token::new(ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 });
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(1000 + range), node: NodeId(1) };
        token.observe_entry(RangeId(range), Epoch(1), commit_ts);
        Session::from_token(&to_base64(&token.encode())).unwrap()
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_session_file_is_created_on_first_save_with_owner_only_access() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mine");
        let mut file = SessionFile::open(&path).unwrap();
        file.save().unwrap();
        assert!(!path.exists(), "an empty session creates no file");
        file.session().join(&met(4)).unwrap();
        file.save().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(&path).unwrap(), met(4).token().unwrap() + "\n");
        assert_eq!(SessionFile::open(&path).unwrap().session().token(), met(4).token());
        assert_eq!(names(directory.path()), ["mine"]);
    }

    #[test]
    fn a_save_does_not_restore_the_dependencies_that_a_reply_has_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mine");
        fs::write(&path, met(4).token().unwrap()).unwrap();
        let mut file = SessionFile { session: met(5), ..SessionFile::open(&path).unwrap() };
        file.save().unwrap();
        assert_eq!(load(&path).unwrap().token(), met(5).token());
    }

    #[test]
    fn concurrent_saves_lose_no_update() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ours");
        let all = Session::new();
        std::thread::scope(|scope| {
            for range in 1..=12 {
                all.join(&met(range)).unwrap();
                let mut file = SessionFile::open(&path).unwrap();
                scope.spawn(move || {
                    file.session().join(&met(range)).unwrap();
                    file.save().unwrap();
                });
            }
        });
        assert_eq!(session_of(path.to_str().unwrap()).unwrap().token(), all.token());
        assert_eq!(names(directory.path()), ["ours"]);
    }

    #[test]
    fn an_empty_file_begins_a_session_and_a_link_stays_one() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("mine"), directory.path().join("link"));
        fs::write(&path, "").unwrap();
        symlink(&path, &link).unwrap();
        let mut file = SessionFile::open(&link).unwrap();
        assert_eq!(file.session().token(), None);
        file.session().join(&met(4)).unwrap();
        file.save().unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(session_of(path.to_str().unwrap()).unwrap().token(), met(4).token());
    }

    #[test]
    fn an_invalid_session_file_fails_on_open() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mine");
        let token = met(4).token().unwrap();
        for malformed in ["no token at all", &token[4..], "\u{0}"] {
            fs::write(&path, malformed).unwrap();
            let failure = SessionFile::open(&path).unwrap_err();
            assert_eq!(failure.exit(), Exit::Refused);
            assert!(
                failure.to_string().contains("mine does not contain a session token"),
                "{failure}"
            );
        }
        fs::write(&path, [0xff, 0xfd]).unwrap();
        assert!(SessionFile::open(&path).is_err());
        for (path, why) in [
            (directory.path().to_path_buf(), "not a regular file"),
            (PathBuf::from("/dev/null"), "not a regular file"),
            (directory.path().join("none/mine"), "does not exist"),
        ] {
            let failure = SessionFile::open(&path).unwrap_err();
            assert_eq!(failure.exit(), Exit::Refused);
            assert!(failure.to_string().contains(why), "{failure}");
        }
    }

    #[test]
    fn a_failed_save_reports_the_served_request_and_the_token() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mine");
        let mut file = SessionFile::open(&path).unwrap();
        file.session().join(&met(4)).unwrap();
        // Another program overwrites the file.
        fs::write(&path, "a shopping list").unwrap();
        let failure = file.save().unwrap_err();
        assert_eq!(failure.exit(), Exit::Fault);
        let text = failure.to_string();
        assert!(text.contains("was served") && text.contains(&met(4).token().unwrap()), "{text}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "a shopping list");
    }

    #[test]
    fn a_session_is_named_by_its_file_or_its_token() {
        let token = met(4).token().unwrap();
        assert_eq!(session_of(&token).unwrap().token(), Some(token));
        let failure = session_of("mime").unwrap_err();
        assert!(failure.to_string().contains("there is no file \"mime\""), "{failure}");
    }
}

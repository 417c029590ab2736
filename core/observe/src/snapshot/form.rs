//! Decides whether a snapshot file is compressed or encrypted. Its name says so, and so it never misleads.

use std::path::Path;

use etcdsh_base::args::BadArgument;
use etcdsh_base::error::{ErrorInfo, Result, SendState};
use etcdsh_base::file::NewFile;
use etcdsh_base::units::quote_argument;
use etcdsh_storage::format::encryption::{Recipients, is_key};

use crate::call::context::CallContext;

/// The extensions of formats that etcdsh does not write.
const FOREIGN_EXTENSIONS: [&str; 7] = ["gz", "tgz", "zip", "xz", "bz2", "zlib", "gpg"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotForm {
    pub is_compressed: bool,
    pub is_encrypted: bool,
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "encryption_required", argument = *argument, sent = SendState::Never)]
enum SnapshotFormRefused {
    #[error("the profile has `encrypt_to`, but a snapshot with this name would not be encrypted")]
    #[help("to encrypt the file, name it {encrypted}; to leave it unencrypted, pass `--allow-plaintext`")]
    PlainFile { argument: &'static str, encrypted: String },
    #[error("the profile has `encrypt_to`, but the snapshot on standard output would not be encrypted")]
    #[help("write a file whose name ends in .age, or pass `--allow-plaintext`")]
    PlainStream { argument: &'static str },
    #[error("a file whose name ends in .age is encrypted, but there is no public key")]
    #[help("set `encrypt_to` in the profile, or choose a name without .age")]
    NoKey { argument: &'static str },
}

impl SnapshotForm {
    /// Returns the form that a name stands for.
    pub fn from_name(path: &Path) -> Self {
        let is_encrypted = path.extension().is_some_and(|extension| extension == "age");
        let inner = if is_encrypted { path.with_extension("") } else { path.to_owned() };
        SnapshotForm { is_compressed: inner.extension().is_some_and(|extension| extension == "zst"), is_encrypted }
    }

    /// Returns the form for the file that an argument names. `keys` are those that it can be encrypted to.
    ///
    /// # Errors
    /// The name promises what etcdsh cannot write, or there are keys and the file would not be encrypted.
    pub fn choose(
        ctx: &CallContext<'_>,
        argument: &'static str,
        path: &Path,
        keys: &[String],
        allow_plaintext: bool,
    ) -> Result<Self> {
        if path.extension().is_some_and(|extension| FOREIGN_EXTENSIONS.iter().any(|foreign| extension == *foreign)) {
            let help = "end the name in .db, or in .db.zst for zstd, .db.age for encryption, or .db.zst.age for both";
            return Err(
                BadArgument::invalid(argument, "has the extension of a format that is not written", help).into()
            );
        }

        let form = SnapshotForm::from_name(path);
        if form.is_encrypted && keys.is_empty() {
            return Err(SnapshotFormRefused::NoKey { argument }.into());
        }
        if form.is_encrypted || keys.is_empty() || allow_plaintext {
            return Ok(form);
        }

        if ctx.output.is_some() {
            return Err(SnapshotFormRefused::PlainStream { argument }.into());
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Err(SnapshotFormRefused::PlainFile { argument, encrypted: quote_argument(&format!("{name}.age")) }.into())
    }

    /// Lets a new file compress and encrypt what is written to it.
    ///
    /// # Errors
    /// A key is invalid, or the file cannot be written.
    pub fn apply(self, ctx: &CallContext<'_>, mut file: NewFile, keys: &[String]) -> Result<NewFile> {
        if self.is_encrypted {
            let recipients = parse_recipients(ctx, keys)?;
            file = file.with_encoder(|output| Ok(Box::new(recipients.encrypt(output)?)))?;
        }
        if self.is_compressed { file.with_compression() } else { Ok(file) }
    }
}

/// Returns `encrypt_to` of the call's profile, if it has one.
pub fn list_profile_keys<'c>(ctx: &'c CallContext<'_>) -> &'c [String] {
    ctx.require_settings().map_or(&[], |profile| &profile.encrypt_to)
}

/// Reads public keys, and files of them.
///
/// # Errors
/// A key is invalid, or its file cannot be read.
pub fn parse_recipients(ctx: &CallContext<'_>, keys: &[String]) -> Result<Recipients> {
    let resolve = |key: &String| {
        if is_key(key) { key.clone() } else { ctx.caller_dirs().cwd.join(key).to_string_lossy().into_owned() }
    };
    Recipients::parse(&keys.iter().map(resolve).collect::<Vec<_>>()).map_err(|error| error.for_argument("encrypt_to"))
}

/// Checks the argument `snapshot` of a change. A resumed change keeps the file that it has begun with.
///
/// # Errors
/// Those of [`SnapshotForm::choose`].
pub fn check_snapshot_argument(ctx: &CallContext<'_>, path: Option<&Path>, allow_plaintext: bool) -> Result<()> {
    if let Some(path) = path
        && ctx.resume_state().is_none()
    {
        SnapshotForm::choose(ctx, "snapshot", path, list_profile_keys(ctx), allow_plaintext)?;
    }
    Ok(())
}

//! Encrypted backups, in the format of the tool `age`. Only this file uses the age library, which calls public keys
//! recipients and private keys identities.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use age::armor::ArmoredReader;
use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor};
use etcdsh_base::compression::{FileEncoder, HashedFile};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use super::data_file::DataFile;
use crate::error::{ErrorInfo, Result};
use crate::text_file::read_text;

/// The first bytes of an encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";
/// The first bytes of one that `age --armor` wrote as text.
const ARMOR_MAGIC: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";
/// The number of first bytes that identify an encrypted file.
pub const HEAD_SIZE: usize = ARMOR_MAGIC.len();
/// Each read of an encrypted file decrypts at least this many bytes.
pub(super) const ENCRYPTED_CHUNK_SIZE: usize = 64 << 10;
/// Each key makes the header of each file longer.
const MAX_RECIPIENTS: usize = 100;
const PRIVATE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";

/// Returns true if a file with these first bytes is encrypted.
pub fn is_encrypted(head: &[u8]) -> bool {
    head.starts_with(MAGIC) || head.starts_with(ARMOR_MAGIC)
}

/// Returns true if the file can be decrypted from any position on.
pub(super) fn has_random_access(head: &[u8]) -> bool {
    head.starts_with(MAGIC)
}

/// Returns true if a value of `encrypt_to` is meant as a key, not as the path of a file with keys.
pub fn is_key(text: &str) -> bool {
    let is_word = || text.trim().bytes().all(|byte| byte.is_ascii_alphanumeric());
    (text.starts_with("age1") && is_word())
        || (text.starts_with("ssh-") && text.contains(' '))
        || text.starts_with("AGE-")
}

/// Returns the lines of a file of keys that are neither blank nor comments, with their numbers.
fn list_key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The public keys to which a backup is encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<(String, Arc<dyn age::Recipient + Send + Sync>)>);

impl Recipients {
    /// Reads keys, each given as itself or in a file with one key on each line.
    ///
    /// # Errors
    /// A key is invalid, or a file is unreadable or has none.
    pub fn parse(given: &[impl AsRef<str>]) -> Result<Self> {
        let mut recipients = Recipients::default();
        for (number, entry) in (1..).zip(given.iter().map(AsRef::as_ref)) {
            if is_key(entry) {
                recipients.add_key(entry.trim(), &format!("encryption key {number}"))?;
                continue;
            }

            let text = read_text(entry.as_ref())
                .map(Zeroizing::new)
                .map_err(|source| RecipientError::Unreadable { path: entry.into(), source })?;
            if list_key_lines(&text).next().is_none() {
                return Err(RecipientError::Empty { path: entry.into() }.into());
            }
            for (line, key) in list_key_lines(&text) {
                recipients.add_key(key, &format!("line {line} of {entry}"))?;
            }
        }

        if !recipients.is_empty() {
            recipients.start_encryption().map_err(|_| RecipientError::Mixed)?;
        }
        Ok(recipients)
    }

    #[expect(deprecated, reason = "the library prefers post-quantum keys, but age-keygen makes the others by default")]
    fn add_key(&mut self, key: &str, location: &str) -> Result<(), RecipientError> {
        let invalid = |problem| RecipientError::Invalid { location: location.to_owned(), problem };
        let parsed: Arc<dyn age::Recipient + Send + Sync> = if let Ok(classic) = key.parse::<age::x25519::Recipient>() {
            Arc::new(classic)
        } else if let Ok(post_quantum) = key.parse::<age::pq::Recipient>() {
            Arc::new(post_quantum)
        } else if key.starts_with(PRIVATE_KEY_PREFIX) {
            return Err(invalid("is a private key, which should not be stored on the host that takes backups"));
        } else if key.starts_with("ssh-") {
            return Err(invalid("is an SSH key, which is not supported"));
        } else {
            return Err(invalid("is not a valid age public key: it is mistyped or truncated, or requires a plugin"));
        };

        if self.0.iter().all(|(known, _)| known != key) {
            self.0.push((key.to_owned(), parsed));
        }
        if self.0.len() > MAX_RECIPIENTS { Err(RecipientError::TooMany) } else { Ok(()) }
    }

    /// Returns true if there is no key, so that nothing is encrypted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys as text.
    pub fn list_keys(&self) -> Vec<String> {
        self.0.iter().map(|(text, _)| text.clone()).collect()
    }

    fn start_encryption(&self) -> Result<Encryptor, age::EncryptError> {
        Encryptor::with_recipients(self.0.iter().map(|(_, key)| &**key as &dyn age::Recipient))
    }

    /// Starts an encrypted file.
    ///
    /// # Errors
    /// There is no key, or the header cannot be written.
    pub fn encrypt<W: Write>(&self, output: W) -> io::Result<EncryptingWriter<W>> {
        Ok(EncryptingWriter(self.start_encryption().map_err(io::Error::other)?.wrap_output(output)?))
    }
}

/// Encrypts what is written to it. The file is valid only after [`EncryptingWriter::finish`].
pub struct EncryptingWriter<W>(StreamWriter<W>);

impl<W: Write> EncryptingWriter<W> {
    /// Writes the end of the file, and returns the output.
    ///
    /// # Errors
    /// The output failed.
    pub fn finish(self) -> io::Result<W> {
        self.0.finish()
    }
}

impl FileEncoder for EncryptingWriter<Box<dyn FileEncoder>> {
    fn finish_file(self: Box<Self>) -> io::Result<HashedFile> {
        self.finish()?.finish_file()
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// The private keys that a call may use.
#[derive(Clone, Default)]
pub struct Identities(Vec<Arc<dyn age::Identity + Send + Sync>>);

impl std::fmt::Debug for Identities {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} private keys", self.0.len())
    }
}

impl Identities {
    /// Reads files as `age-keygen` writes them.
    ///
    /// # Errors
    /// A file is unreadable, has no key, or has other lines. No error shows a line.
    pub fn read_files(paths: &[PathBuf]) -> Result<Self> {
        let mut identities = Identities::default();
        for path in paths {
            let invalid = |problem: String| DecryptionError::InvalidIdentity { path: path.clone(), problem };
            let text =
                Zeroizing::new(read_text(path).map_err(|error| invalid(format!("the file cannot be read: {error}")))?);
            if list_key_lines(&text).next().is_none() {
                return Err(invalid("the file contains no key".to_owned()).into());
            }

            for (line, key) in list_key_lines(&text) {
                if let Ok(classic) = key.parse::<age::x25519::Identity>() {
                    identities.0.push(Arc::new(classic));
                } else if let Ok(post_quantum) = key.parse::<age::pq::Identity>() {
                    identities.0.push(Arc::new(post_quantum));
                } else if key.starts_with("age1") {
                    return Err(invalid(format!("line {line} is a public key")).into());
                } else {
                    return Err(invalid(format!("line {line} is not an age private key")).into());
                }
            }
        }
        Ok(identities)
    }

    /// Returns true if there is no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Decrypts a file sequentially. A modified byte causes an error in the read that reaches it.
    ///
    /// # Errors
    /// No key matches, or the header is corrupt.
    pub fn decrypt<R: BufRead>(&self, shown_path: &Path, input: R) -> Result<impl Read + use<R>> {
        Ok(self.open_stream(ArmoredReader::new(input)).map_err(|error| self.explain_error(shown_path, error))?)
    }

    fn open_stream<R: BufRead>(&self, input: R) -> Result<StreamReader<R>, DecryptError> {
        Decryptor::new_buffered(input)?.decrypt(self.0.iter().map(|key| &**key as &dyn age::Identity))
    }

    fn explain_error(&self, path: &Path, error: DecryptError) -> DecryptionError {
        let path = path.to_owned();
        match error {
            DecryptError::NoMatchingKeys if self.is_empty() => DecryptionError::IdentityMissing { path },
            DecryptError::NoMatchingKeys => DecryptionError::IdentityWrong { path },
            _ => DecryptionError::Corrupt { path },
        }
    }
}

/// Returns true if a read of an encrypted file failed because of its content.
pub(super) fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// An encrypted file that is read in place: each piece of 64 KiB is decrypted and checked when it is needed.
pub(super) struct DecryptedFile(Mutex<StreamReader<BufReader<DataFile>>>);

impl std::fmt::Debug for DecryptedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DecryptedFile")
    }
}

impl DecryptedFile {
    /// Returns the file and the length of its content. The last piece proves that length.
    pub(super) fn open(
        shown_path: &Path,
        file: DataFile,
        identities: &Identities,
    ) -> Result<(Self, u64), DecryptionError> {
        let mut stream = identities
            .open_stream(BufReader::new(file))
            .map_err(|error| identities.explain_error(shown_path, error))?;
        let length = stream.seek(SeekFrom::End(0)).map_err(|_| DecryptionError::Corrupt { path: shown_path.into() })?;
        Ok((DecryptedFile(Mutex::new(stream)), length))
    }

    pub(super) fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut stream = self.0.lock();
        stream.seek(SeekFrom::Start(offset))?;
        stream.read_exact(buffer)
    }
}

/// An encrypted file cannot be read.
#[derive(Debug, thiserror::Error, ErrorInfo)]
pub(super) enum DecryptionError {
    #[error("{} is encrypted, but no private key was given", path.display())]
    #[info(code = "identity_missing", argument = "identity")]
    #[help("pass the key file created by age-keygen with `--identity`, or set ETCDSH_IDENTITY to its path")]
    IdentityMissing { path: PathBuf },
    #[error("none of the given private keys can decrypt {}, or the file header is corrupt", path.display())]
    #[info(code = "identity_wrong", argument = "identity")]
    #[help("use `--identity` to pass a private key that matches one of the public keys used to encrypt the file")]
    IdentityWrong { path: PathBuf },
    #[error("cannot load private keys from {}: {problem}", path.display())]
    #[info(code = "identity_invalid", argument = "identity")]
    #[help("pass a key file created by age-keygen; SSH keys, plugins and passphrases are not supported")]
    InvalidIdentity { path: PathBuf, problem: String },
    #[error("{} cannot be decrypted: the file was modified or truncated", path.display())]
    #[info(code = "encryption_damaged")]
    #[help("use another backup, or another copy of this backup")]
    Corrupt { path: PathBuf },
}

/// An encryption key cannot be used. No message shows the key, because it may be a private key.
#[derive(Debug, thiserror::Error, ErrorInfo)]
#[info(code = "invalid_argument", argument = "encrypt_to")]
#[help("pass a public key that begins with age1, or a file of such keys; age-keygen generates a key pair")]
enum RecipientError {
    #[error("{location} {problem}")]
    Invalid { location: String, problem: &'static str },
    #[error("cannot read the public keys in {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} contains no public key", path.display())]
    Empty { path: PathBuf },
    #[error(
        "post-quantum keys cannot be mixed with classic keys, because the backup would lose its post-quantum protection"
    )]
    Mixed,
    #[error("too many encryption keys: the limit is {MAX_RECIPIENTS}")]
    TooMany,
}

#[cfg(test)]
#[expect(deprecated, reason = "these are the keys that age-keygen makes by default")]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;
    use crate::fixtures::{ModelStore, NumberGenerator};
    use crate::format::archive::DatabaseFile;
    use crate::format::bolt::fixture;
    use crate::format::read_ahead::ReadControl;
    use crate::format::snapshot_stats::read_snapshot_stats;
    use crate::format::store::open_store;
    use crate::format::view::{KeyQuery, KeyView};

    fn create_keys(directory: &Path, name: &str) -> (Recipients, Identities) {
        let key = age::x25519::Identity::generate();
        let path = directory.join(name);
        std::fs::write(&path, format!("\u{feff}# made today\r\n\r\n {} \r\n", key.to_string().expose_secret()))
            .unwrap();
        (Recipients::parse(&[key.to_public().to_string()]).unwrap(), Identities::read_files(&[path]).unwrap())
    }

    fn encrypt(recipients: &Recipients, content: &[u8]) -> Vec<u8> {
        let mut writer = recipients.encrypt(Vec::new()).unwrap();
        writer.write_all(content).unwrap();
        writer.finish().unwrap()
    }

    /// Returns the SHA-256 of an encrypted snapshot's data, or the code of the error.
    fn read(directory: &Path, bytes: &[u8], identities: &Identities) -> std::result::Result<String, &'static str> {
        let path = directory.join("backup.db.age");
        std::fs::write(&path, bytes).unwrap();
        let file =
            DatabaseFile::from(&path).unwrap_content(identities, &directory.join("unpacked"), &ReadControl::default());
        let image = open_store(file.map_err(|error| error.code())?, Arc::default()).map_err(|error| error.code())?;
        let stored = image.database_file();
        if stored.storage_path().starts_with(directory) {
            assert!(!std::fs::read(stored.data_path()).unwrap().windows(64).any(|part| part == [7; 64]));
        }
        read_snapshot_stats(&image).map(|(stats, _)| stats.sha256).map_err(|error| error.code())
    }

    fn create_snapshot() -> Vec<u8> {
        let large = (0..40).map(|number| (vec![number], vec![number; 3000])).collect();
        fixture::with_hash(fixture::database_file(&[("key", vec![]), ("meta", vec![]), ("other", large)]))
    }

    #[test]
    fn snapshot_is_read_with_its_key_only_and_without_a_plain_copy_on_disk() {
        let home = tempfile::tempdir().unwrap();
        let snapshot = create_snapshot();
        let (home, (recipients, own)) = (home.path(), create_keys(home.path(), "own"));
        let expected = Ok(crate::file::to_hex(&snapshot[snapshot.len() - 32..]));
        let encrypted = encrypt(&recipients, &snapshot);
        assert_eq!(read(home, &encrypted, &own), expected);
        assert_eq!(read(home, &encrypted, &create_keys(home, "other").1), Err("identity_wrong"));
        assert_eq!(read(home, &encrypted, &Identities::default()), Err("identity_missing"));

        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&snapshot).unwrap();
        assert_eq!(read(home, &encrypt(&recipients, &gzip.finish().unwrap()), &own), expected);
        let packed = zstd::encode_all(&snapshot[..], 1).unwrap();
        assert_eq!(read(home, &encrypt(&recipients, &packed[..packed.len() - 1]), &own), Err("archive_damaged"));
        let mut changed = encrypt(&recipients, &packed.repeat((3 << 16) / packed.len()));
        changed[70_000] ^= 1;
        assert_eq!(read(home, &changed, &own), Err("encryption_damaged"));

        let mut armor = age::armor::ArmoredWriter::wrap_output(Vec::new(), age::armor::Format::AsciiArmor).unwrap();
        armor.write_all(&encrypted).unwrap();
        assert_eq!(read(home, &armor.finish().unwrap(), &own), expected);
    }

    #[test]
    fn keys_are_sorted_with_and_without_their_values() {
        let home = tempfile::tempdir().unwrap();
        let (path, (recipients, own)) = (home.path().join("backup.db.age"), create_keys(home.path(), "own"));
        let model = ModelStore::random(&mut NumberGenerator::new(0xA6E), 200, 150);
        std::fs::write(&path, encrypt(&recipients, &model.to_file())).unwrap();
        let file = DatabaseFile::from(&path).unwrap_content(&own, home.path(), &ReadControl::default()).unwrap();
        let image = open_store(file, Arc::default()).unwrap();
        let view = KeyView::with_filter(&image, KeyQuery::default(), None, 2000).unwrap();
        assert!(view.into_keys().map(|item| item.unwrap()).eq(model.keys_at(i64::MAX).into_values()));
    }

    #[test]
    fn each_changed_missing_or_added_byte_is_found() {
        let home = tempfile::tempdir().unwrap();
        let (home, (recipients, own)) = (home.path(), create_keys(home.path(), "own"));
        let encrypted = encrypt(&recipients, &create_snapshot());
        assert!(encrypted.len() > 1 << 16);
        let length = encrypted.len();
        for at in (0..400).chain((400..length).step_by(4999)).chain(length - 20..length) {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;
            let code = read(home, &changed, &own).unwrap_err();
            assert!(code == "encryption_damaged" || at < 400, "{at}: {code}");
            assert!(read(home, &encrypted[..at], &own).is_err(), "{at}");
        }
        assert_eq!(read(home, &[&encrypted[..], b"\n"].concat(), &own), Err("encryption_damaged"));
    }

    #[test]
    fn unusable_keys_are_refused_without_being_shown() {
        let home = tempfile::tempdir().unwrap();
        let public = create_keys(home.path(), "own").0.list_keys().remove(0);
        let [own, empty, list] = ["own", "empty", "list"].map(|name| home.path().join(name).display().to_string());
        std::fs::write(&empty, "# none\n").unwrap();
        std::fs::write(&list, format!("# ann\r\n{public}\r\n\r\n{public}")).unwrap();
        assert_eq!(Recipients::parse(&[&list]).unwrap().list_keys(), [&*public]);
        let private = age::x25519::Identity::generate().to_string().expose_secret().to_owned();
        for wrong in [&private, &own, &empty, &public[..40], "ssh-ed25519 AAAA", "/missing"] {
            let error = Recipients::parse(&[wrong]).map(drop).unwrap_err();
            assert_eq!(error.argument_name(), Some("encrypt_to"));
            assert!(!format!("{error:?}").contains(PRIVATE_KEY_PREFIX));
        }
        let post_quantum = age::pq::Identity::generate().to_public().to_string();
        assert!(Recipients::parse(&[&post_quantum]).is_ok() && Recipients::parse(&[&post_quantum, &public]).is_err());
        assert_eq!(Identities::read_files(&[list.into()]).unwrap_err().code(), "identity_invalid");
    }
}

//! Input history, in a file that only its owner can read. Lines that may contain a password are not saved.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use reedline::{FileBackedHistory, History, HistoryItem, HistoryItemId, HistorySessionId, Result, SearchQuery};

use crate::script::tokens::{TokenKind, tokenize};

/// Limit for saved lines.
const MAX_HISTORY_LINES: usize = 5_000;

/// History without lines that may contain a password.
pub(super) struct PrivateHistory(FileBackedHistory);

impl PrivateHistory {
    /// Opens the history file and makes it private.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }

        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        FileBackedHistory::with_file(MAX_HISTORY_LINES, path.to_owned()).map(PrivateHistory).map_err(io::Error::other)
    }
}

/// Reports whether a line may contain a password: it mentions one, or has a user followed by a string with a colon.
pub(super) fn may_hold_password(line: &str) -> bool {
    let lower = line.to_lowercase();
    if ["password", "passwd", "secret"].iter().any(|word| lower.contains(word)) {
        return true;
    }

    // On a command line, the value needs no quotes.
    let mut values = lower.split("--user").skip(1).filter_map(|rest| rest.split_whitespace().next());
    if values.any(|value| value.contains(':')) {
        return true;
    }

    let Some(user) = lower.find("user") else { return false };
    let with_colon = |piece: &crate::script::tokens::ScannedToken| {
        piece.kind == TokenKind::Text && line.get(piece.range.clone()).is_some_and(|text| text.contains(':'))
    };
    tokenize(line).iter().any(|piece| piece.range.start > user && with_colon(piece))
}

impl History for PrivateHistory {
    fn save(&mut self, item: HistoryItem) -> Result<HistoryItem> {
        if may_hold_password(&item.command_line) { Ok(item) } else { self.0.save(item) }
    }

    fn load(&self, id: HistoryItemId) -> Result<HistoryItem> {
        self.0.load(id)
    }

    fn count(&self, query: SearchQuery) -> Result<i64> {
        self.0.count(query)
    }

    fn search(&self, query: SearchQuery) -> Result<Vec<HistoryItem>> {
        self.0.search(query)
    }

    fn update(&mut self, id: HistoryItemId, updater: &dyn Fn(HistoryItem) -> HistoryItem) -> Result<()> {
        self.0.update(id, updater)
    }

    fn clear(&mut self) -> Result<()> {
        self.0.clear()
    }

    fn delete(&mut self, id: HistoryItemId) -> Result<()> {
        self.0.delete(id)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }

    fn session(&self) -> Option<HistorySessionId> {
        self.0.session()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("connect(#{ user: \"root:hunter2\" })", true)]
    #[case("connect(#{ user: \"root\", password: \"hunter2\" })", true)]
    #[case("let PASSWORD = 1", true)]
    #[case("etcd.user_add(\"ann:pw\")", true)]
    #[case("connect(#{ endpoints: [\"http://a:1\"], user: \"ann\" })", false)]
    #[case("health --user root:hunter2", true)]
    #[case("health --user=root:hunter2", true)]
    #[case("health --user root --endpoints a:1", false)]
    #[case("etcd.health()", false)]
    fn secrets(#[case] line: &str, #[case] secret: bool) {
        assert_eq!(may_hold_password(line), secret);
    }

    #[test]
    fn the_file_is_private_and_holds_no_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/history");
        let mut history = PrivateHistory::open(&path).unwrap();
        for line in ["etcd.health()", "let password = 1"] {
            history.save(HistoryItem::from_command_line(line)).unwrap();
        }
        history.sync().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(&path).unwrap(), "etcd.health()\n");
    }
}

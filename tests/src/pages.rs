//! The project's source files, and the pages that tests generate from them.

use std::path::{Path, PathBuf};

/// Returns the root of the work tree.
pub fn work_tree_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the work tree can be read and written").to_owned()
}

/// Reads a file of the work tree.
pub fn read_page(name: &str) -> String {
    std::fs::read_to_string(work_tree_root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns the language and the text of each code block of a page.
pub fn list_blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'))
}

/// Returns every Rust file below a directory, with its text.
pub fn read_sources(directory: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut directories = vec![work_tree_root().join(directory)];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).expect("the work tree can be read and written").flatten() {
            let path = entry.path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push((
                    path.strip_prefix(work_tree_root()).expect("the work tree can be read and written").to_owned(),
                    std::fs::read_to_string(&path).expect("the work tree can be read and written"),
                ));
            }
        }
    }
    assert!(!found.is_empty(), "no sources below {directory}");
    found
}

/// Returns the sources of core and of both front ends without their test files, sorted by path.
pub fn read_product_sources() -> Vec<(PathBuf, String)> {
    let mut files: Vec<_> = ["core", "nu-plugin/src", "rhai-bindings/src"].into_iter().flat_map(read_sources).collect();
    // The messages of the derive are for the compiler's user.
    files.retain(|(path, _)| !is_test_file(path) && !path.starts_with("core/derive"));
    files.sort();
    files
}

/// Checks whether a source file has only tests.
pub fn is_test_file(path: &Path) -> bool {
    path.iter().any(|part| ["tests", "tests.rs", "fixtures", "fixtures.rs"].iter().any(|it| part == *it))
}

/// Compares a page with the committed one; with `ETCDSH_UPDATE` set it writes the page instead.
pub fn compare_page(name: &str, page: &str) {
    let path = work_tree_root().join(name);
    if std::env::var("ETCDSH_UPDATE").is_ok() {
        std::fs::create_dir_all(path.parent().expect("the work tree can be read and written"))
            .expect("the work tree can be read and written");
        std::fs::write(&path, page).expect("the work tree can be read and written");
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    let differs = committed.lines().zip(page.lines()).zip(1..).find(|((old, new), _)| old != new);
    assert!(
        committed == page,
        "{name} is not current, first in {differs:?}: ETCDSH_UPDATE=1 cargo test --workspace --test it --test offline page"
    );
}

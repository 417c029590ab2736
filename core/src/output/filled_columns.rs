//! The columns that the help of an operation lists. Most changes share one report, and leave some of its columns null.

use etcdsh_base::report::{Column, Row};
use etcdsh_change::ChangeReport;
use etcdsh_observe::call::operation::CatalogueEntry;
use etcdsh_observe::call::spec::Capability;

pub fn list_filled_columns(entry: &CatalogueEntry) -> Vec<&'static Column> {
    let columns = entry.shape.columns();
    let is_shared = columns == ChangeReport::COLUMNS && entry.spec.name != "change resume";
    columns.iter().filter(|column| !is_shared || is_filled(entry, column.name)).collect()
}

fn is_filled(entry: &CatalogueEntry, column: &str) -> bool {
    let name = entry.spec.name;
    match column {
        "member_id" => {
            entry.spec.capability == Capability::Membership || ["setting set", "change undo"].contains(&name)
        }
        "start" => ["member add", "member replace"].contains(&name),
        "lease_id" => ["lease grant", "put"].contains(&name),
        "diff" => ["change undo", "edit", "import", "member add", "setting set", "setting unset"].contains(&name),
        "succeeded" => name == "txn",
        "revision" => {
            matches!(entry.spec.capability, Capability::Write | Capability::Repair) && !name.starts_with("lease ")
        }
        "severity" => ["change undo", "txn", "undelete"].contains(&name),
        _ => true,
    }
}

#!/usr/bin/env -S etcdsh run --allow write
//! Copies the keys with a prefix from one cluster to another.
//!
//! When to use: to publish configuration, or to keep a copy of some keys up to date.
//! Command: etcdsh run --allow write scripts/sync-prefix.rhai FROM-PROFILE TO-PROFILE PREFIX [--max-deletions 10] [--dry-run]
//! Only keys that differ are written, as one change that `change undo` reverts. The script holds all rows in memory; for millions of
//! keys, pipe `etcdsh keys` into `etcdsh import`.
import "lib/steps" as steps;

let params = options(["from", "to", "prefix"], #{
    max_deletions: 0, // Also delete the keys that only the target has, but fail if there are more than this.
    without_lease: false, // Also copy keys that have a lease. The copies never expire.
    dry_run: false, // Show the difference, and change nothing.
});

let target = connect(params.to);
let rows = connect(params.from).keys(#{ prefix: params.prefix }).to_array();
let import_options = #{ prefix: params.prefix, without_lease: params.without_lease };
if params.max_deletions > 0 {
    // A binary key cannot be the key of a map.
    let wanted = #{};
    for row in rows {
        wanted[row.key.to_json()] = true;
    }
    let extra = target.keys(#{ prefix: params.prefix, keys_only: true }).filter(|row| row.key.to_json() !in wanted).len();
    if extra > params.max_deletions {
        throw `${params.to} has ${extra} keys that ${params.from} lacks, which is more than --max-deletions`;
    }
    import_options += #{ prune: true, expect: extra };
}
print(steps::show_plan(target.import_keys(rows, import_options)).summary);

//! Finds a file system that belongs at or above a member's directories, but is not mounted. Its mount point looks like
//! a wiped member, or shows the data from before they were moved to that disk.

use std::path::{Path, PathBuf};

use etcdsh_base::caller::CallerContext;
use etcdsh_base::error::Result;
use etcdsh_base::units::{escape_word, quote_argument};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::MemberDirs;
use crate::MemberDriver;
use crate::machine::HostMachine;

const FSTAB: &str = "/etc/fstab";
const UNIT_PROPERTIES: &str = "--property=Id,LoadState,FragmentPath,SourcePath,What,Where,Options";

/// A file system that would hold a member's data, and is not mounted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmountedDisk {
    pub mount_point: String,
    /// True if a mount unit defines it, instead of fstab.
    pub is_unit: bool,
    /// True if the host is not meant to mount it by itself.
    pub is_noauto: bool,
    /// The shell line that mounts it, and whatever else the member's directories need.
    pub command: String,
}

impl UnmountedDisk {
    pub fn describe(&self) -> String {
        let origin = if self.is_unit { "a mount unit" } else { FSTAB };
        let option = if self.is_noauto { " with noauto" } else { "" };
        format!("{} is not mounted, although {origin} has it{option}", escape_word(&self.mount_point))
    }
}

impl MemberDriver {
    /// Finds a disk of the member that is not mounted.
    pub async fn find_unmounted_disk(&self, ctx: &CallerContext<'_>) -> Result<Option<UnmountedDisk>> {
        if !self.has_own_mounts() {
            return Ok(None);
        }
        self.resolve_dirs(ctx).await?.find_unmounted_disk(ctx).await
    }

    /// A pod does not start without its volumes, and a sandbox creates its own directories.
    pub(crate) fn has_own_mounts(&self) -> bool {
        !self.manages_dirs() && !self.site().machine.is_pod()
    }
}

impl MemberDirs {
    async fn find_unmounted_disk(&self, ctx: &CallerContext<'_>) -> Result<Option<UnmountedDisk>> {
        let machine = &self.machine;
        let mut entries = parse_fstab(&machine.run_query(ctx, &["cat", "--", FSTAB]).await?.stdout_text());

        let mut directories = [format!("{}/snap", self.member_dir()), self.wal_dir()].map(PathBuf::from);
        let of_entries = entries.iter_mut().flat_map(|entry| entry.bound.iter_mut().chain([&mut entry.point]));
        resolve_links(ctx, machine, directories.iter_mut().chain(of_entries).collect()).await?;

        let bound = entries.iter().filter(|entry| entry.holds_any(&directories)).flat_map(|entry| &entry.bound);
        let units = read_units(ctx, machine, directories.iter().chain(bound).collect()).await?;
        entries.extend(units);
        if !entries.iter().any(|entry| entry.holds_any(&directories)) {
            return Ok(None);
        }

        // The list of a Kubernetes node can be long. A host that is not Linux has none.
        let listed = machine.with_long_output().run_query(ctx, &["cat", "--", "/proc/self/mountinfo"]).await?;
        if listed.code != 0 {
            return Ok(None);
        }
        Ok(find_unmounted(&directories, &entries, &parse_mounted(&listed.stdout_text())))
    }
}

/// A line of fstab, or a mount unit.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MountEntry {
    point: PathBuf,
    /// The directory that a bind mount shows.
    bound: Option<PathBuf>,
    unit: Option<String>,
    is_noauto: bool,
}

impl MountEntry {
    /// Returns none for swap space, and for the root, which is always mounted.
    fn new(source: &str, point: &str, options: &str, unit: Option<&str>) -> Option<Self> {
        let point = PathBuf::from(point);
        if !point.is_absolute() || point.parent().is_none() {
            return None;
        }

        let has_option = |wanted: &str| options.split(',').any(|option| option == wanted);
        let is_bind = (has_option("bind") || has_option("rbind")) && source.starts_with('/');
        let last_choice = options.split(',').rfind(|option| matches!(*option, "auto" | "noauto"));
        // With an automount, `noauto` only puts the mount off until the first access.
        let is_noauto = last_choice == Some("noauto") && !has_option("x-systemd.automount");

        let bound = if is_bind { Some(PathBuf::from(source)) } else { None };
        Some(MountEntry { point, bound, unit: unit.map(str::to_owned), is_noauto })
    }

    fn holds_any(&self, directories: &[PathBuf]) -> bool {
        directories.iter().any(|directory| directory.starts_with(&self.point))
    }

    fn quote_point(&self) -> String {
        quote_argument(&self.point.to_string_lossy())
    }

    /// `mount` knows only what fstab has.
    fn format_mount(&self) -> String {
        match &self.unit {
            Some(unit) => format!("systemctl start {}", quote_argument(unit)),
            None => format!("mount {}", self.quote_point()),
        }
    }
}

/// See fstab(5).
fn parse_fstab(text: &str) -> Vec<MountEntry> {
    let mut entries = Vec::new();
    for line in text.trim_start_matches('\u{feff}').lines() {
        let fields: Vec<_> = line.split_ascii_whitespace().map(decode_field).collect();
        if let [source, point, rest @ ..] = &fields[..]
            && !source.starts_with('#')
            && rest.first().is_none_or(|kind| kind != "swap" && kind != "ignore")
        {
            entries.extend(MountEntry::new(source, point, rest.get(1).map_or("", String::as_str), None));
        }
    }
    entries
}

/// Decodes the octal escapes of fstab and of mountinfo, such as `\040` for a space.
fn decode_field(field: &str) -> String {
    let mut bytes = Vec::new();
    for (at, part) in field.split('\\').enumerate() {
        let escape = part.split_at_checked(3).and_then(|(code, rest)| Some((u8::from_str_radix(code, 8).ok()?, rest)));
        match escape {
            _ if at == 0 => bytes.extend(part.bytes()),
            Some((byte, rest)) => bytes.extend([byte].into_iter().chain(rest.bytes())),
            None => bytes.extend(std::iter::once(b'\\').chain(part.bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Lists the mount points in mountinfo. That of an automount is there before its file system is.
fn parse_mounted(mountinfo: &str) -> Vec<PathBuf> {
    let real = mountinfo.lines().filter(|line| !line.contains(" - autofs "));
    real.filter_map(|line| line.split(' ').nth(4)).map(|point| decode_field(point).into()).collect()
}

/// Replaces paths by those without symbolic links, also if their targets are missing. They stay as they are if the
/// host cannot do that.
async fn resolve_links(ctx: &CallerContext<'_>, machine: &HostMachine, paths: Vec<&mut PathBuf>) -> Result<()> {
    let mut words = vec!["readlink", "-m", "-z", "--"];
    words.extend(paths.iter().filter_map(|path| path.to_str()));
    let output = machine.run_query(ctx, &words).await?.stdout_text();

    let resolved: Vec<_> = output.split_terminator('\0').collect();
    if resolved.len() == paths.len() {
        for (path, real) in paths.into_iter().zip(resolved) {
            *path = real.into();
        }
    }
    Ok(())
}

/// Reads the mount units at and above some directories. A host without systemd has none.
async fn read_units(
    ctx: &CallerContext<'_>,
    machine: &HostMachine,
    directories: Vec<&PathBuf>,
) -> Result<Vec<MountEntry>> {
    let points = directories.into_iter().flat_map(|path| path.ancestors()).filter(|path| path.parent().is_some());
    // One name that is too long for a unit would fail the whole query.
    let names: Vec<_> = points.unique().map(name_unit).filter(|name| name.len() < 256).collect();

    let mut words = vec!["systemctl", "--no-pager", "show", UNIT_PROPERTIES, "--"];
    words.extend(names.iter().map(String::as_str));
    match machine.run_query(ctx, &words).await {
        Ok(done) => Ok(parse_units(&done.stdout_text())),
        Err(error) if error.code() == etcdsh_base::codes::PROGRAM_NOT_FOUND => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns the only name that the unit of a mount point can have; see systemd.unit(5).
fn name_unit(point: &Path) -> String {
    let mut name = String::new();
    for byte in point.to_string_lossy().trim_matches('/').bytes() {
        match byte {
            b'/' => name.push('-'),
            b'.' if !name.is_empty() => name.push('.'),
            b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' | b'_' | b':' => name.push(byte.into()),
            _ => name.push_str(&format!("\\x{byte:02x}")),
        }
    }
    name + ".mount"
}

fn parse_units(shown: &str) -> Vec<MountEntry> {
    let mut entries = Vec::new();
    for unit in shown.split("\n\n") {
        let get =
            |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default();

        // A unit that was generated from fstab outlasts its line until the next reload.
        if get("LoadState") == "loaded" && !get("FragmentPath").is_empty() && get("SourcePath") != FSTAB {
            entries.extend(MountEntry::new(get("What"), get("Where"), get("Options"), Some(get("Id"))));
        }
    }
    entries
}

fn find_unmounted(directories: &[PathBuf], entries: &[MountEntry], mounted: &[PathBuf]) -> Option<UnmountedDisk> {
    let entries: Vec<_> = entries.iter().collect();
    let mut needed: Vec<_> = directories.iter().flat_map(|path| list_needed(path, &entries, mounted)).collect();
    needed = needed.into_iter().unique_by(|entry| &entry.point).collect();

    let (stale, missing): (Vec<&MountEntry>, Vec<_>) = needed.iter().partition(|entry| mounted.contains(&entry.point));
    let cause = missing.into_iter().min_by_key(|entry| entry.is_noauto)?;

    let unmounts = stale.iter().map(|entry| format!("umount {}", entry.quote_point()));
    Some(UnmountedDisk {
        mount_point: cause.point.to_string_lossy().into_owned(),
        is_unit: cause.unit.is_some(),
        is_noauto: cause.is_noauto,
        command: unmounts.chain(needed.iter().map(|entry| entry.format_mount())).join(" && "),
    })
}

/// Lists the entries that have to be mounted for a directory, in that order. They include a bind mount that is mounted,
/// but shows the empty mount point of another one.
fn list_needed<'e>(directory: &Path, entries: &[&'e MountEntry], mounted: &[PathBuf]) -> Vec<&'e MountEntry> {
    // Whatever is above the innermost mount does not hold the directory.
    let innermost = mounted.iter().filter(|point| directory.starts_with(point)).max();
    let mut above = entries.to_vec();
    above.retain(|entry| directory.starts_with(&entry.point) && Some(&entry.point) >= innermost);
    above.sort_by_key(|entry| (&entry.point, entry.is_noauto));

    let mut needed = Vec::new();
    for entry in above {
        let mut for_source = Vec::new();
        if let Some(bound) = &entry.bound
            && let Ok(inside) = directory.strip_prefix(&entry.point)
        {
            let others: Vec<_> = entries.iter().copied().filter(|other| *other != entry).collect();
            for_source = list_needed(&bound.join(inside), &others, mounted);
        }

        if !for_source.is_empty() || Some(&entry.point) != innermost {
            needed.extend(for_source);
            needed.push(entry);
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    /// Examines the data directory /var/lib/etcd, whose WAL is in `/wal disk/etcd`.
    fn examine(fstab: &str, units: &str, mounted: &[&str]) -> Option<UnmountedDisk> {
        let line = |point: &&str| format!("30 1 8:1 / {point} rw - ext4 /dev/sda rw\n");
        let mut mountinfo: String = ["/"].iter().chain(mounted).map(line).collect();
        mountinfo += "31 1 0:40 / /var/lib/etcd rw - autofs systemd-1 rw\n";

        let directories = ["/var/lib/etcd/member/snap", "/wal disk/etcd"].map(PathBuf::from);
        find_unmounted(&directories, &[parse_fstab(fstab), parse_units(units)].concat(), &parse_mounted(&mountinfo))
    }

    #[rstest]
    #[case::at("/dev/sdb /var/lib/etcd ext4 defaults,nofail 0 2", &[], "mount /var/lib/etcd")]
    #[case::above("UUID=1\t/var/lib/\txfs", &["/var"], "mount /var/lib/")]
    #[case::nested("b /var/lib/etcd xfs rw\na /var xfs rw", &[], "mount /var && mount /var/lib/etcd")]
    #[case::wal(r"LABEL=w /wal\040disk ext4 rw", &[], "mount '/wal disk'")]
    #[case::both("a /var/lib/etcd xfs rw\nb /wal\\040disk xfs rw", &[], "mount /var/lib/etcd && mount '/wal disk'")]
    #[case::windows("\u{feff}# disks\r\n\r\n a /var/lib/etcd\r\n", &[], "mount /var/lib/etcd")]
    #[case::bind("/d/e /var/lib/etcd none bind\na /d xfs rw", &["/d"], "mount /var/lib/etcd")]
    #[case::source("/d/e /var/lib/etcd none bind\na /d xfs rw", &[], "mount /d && mount /var/lib/etcd")]
    #[case::stale_bind(
        "a /d xfs rw\n/d/e /var/lib/etcd none bind",
        &["/var/lib/etcd"],
        "umount /var/lib/etcd && mount /d && mount /var/lib/etcd"
    )]
    #[case::bound_to_itself("/var/lib /var/lib none rbind", &[], "mount /var/lib")]
    fn missing_mounts_are_listed_in_order(#[case] fstab: &str, #[case] mounted: &[&str], #[case] command: &str) {
        assert_eq!(examine(fstab, "", mounted).unwrap().command, command);
    }

    #[rstest]
    #[case::mounted("a /var/lib/etcd/ xfs rw\nb /wal\\040disk xfs rw", &["/var/lib/etcd", r"/wal\040disk"])]
    #[case::comment("#a /var/lib/etcd xfs rw\n  # b /var xfs rw", &[])]
    #[case::neighbours("a /var/lib/etc xfs rw\nb /var/lib/etcd2 xfs rw\nc /var/lib/etcd/backups nfs rw", &[])]
    #[case::no_file_systems("a none swap sw\nb /var swap sw\nc /var ignore rw\nd / xfs rw\ne", &[])]
    #[case::above_a_mount("a /var xfs rw", &["/var/lib/etcd"])]
    #[case::whole_bind("a /d xfs rw\n/d/e /var/lib/etcd none bind", &["/d", "/var/lib/etcd"])]
    fn other_entries_do_not_count(#[case] fstab: &str, #[case] mounted: &[&str]) {
        assert_eq!(examine(fstab, "", mounted), None);
    }

    #[rstest]
    #[case("a /var/lib/etcd xfs rw,noauto", true)]
    #[case("a /var/lib/etcd xfs noauto_da_alloc", false)]
    #[case("a /var/lib/etcd xfs noauto,auto", false)]
    #[case("a /var/lib/etcd xfs noauto,x-systemd.automount", false)]
    #[case("a /var/lib/etcd xfs noauto\nb /var/lib/etcd xfs rw", false)]
    #[case("a /var/lib/etcd xfs noauto\nb /wal\\040disk xfs rw", false)]
    fn noauto_counts_only_if_nothing_else_is_missing(#[case] fstab: &str, #[case] is_noauto: bool) {
        assert_eq!(examine(fstab, "", &[]).unwrap().is_noauto, is_noauto);
    }

    #[rstest]
    #[case("LoadState=loaded\nFragmentPath=/etc/systemd/system/var-lib.mount\nSourcePath=", true)]
    #[case("LoadState=loaded\nFragmentPath=/run/systemd/generator/var-lib.mount\nSourcePath=/etc/fstab", false)]
    #[case("LoadState=masked\nFragmentPath=/etc/systemd/system/var-lib.mount", false)]
    #[case("LoadState=not-found\nFragmentPath=", false)]
    fn only_units_with_a_file_of_their_own_count(#[case] state: &str, #[case] counts: bool) {
        let shown = format!("Where=/var\nLoadState=not-found\n\nWhere=/var/lib\nId=var-lib.mount\n{state}\n");
        let command = examine("", &shown, &[]).map(|disk| disk.command);
        assert_eq!(command.as_deref(), counts.then_some("systemctl start var-lib.mount"));
    }

    #[test]
    fn names_are_escaped_like_those_of_systemd_and_fstab() {
        assert_eq!(name_unit(Path::new("/.a/etcd-1.d/ü b/")), r"\x2ea-etcd\x2d1.d-\xc3\xbc\x20b.mount");
        assert_eq!(decode_field(r"040\040\303\274\134\9\"), r"040 ü\\9\");
    }
}

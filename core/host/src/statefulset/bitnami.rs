//! Bitnami's image starts etcd with a script, which deletes the data directory of a member that seems to be removed or
//! broken.

use std::time::Duration;

use etcdsh_base::error::Result;

use super::EtcdPod;
use super::objects::{get_list, get_named, get_value};
use super::variables::ROOT_PASSWORD;
use crate::data::dirs::MemberDirs;
use crate::machine::{current_timestamp, split_path};

/// The user of its images.
pub(super) const USER_ID: u64 = 1001;
pub(crate) const DATA_DIR: &str = "/bitnami/etcd/data";
/// The time that the script may take, with its retries.
pub(crate) const SETUP_TIME: Duration = Duration::from_secs(120);

/// Returns true if the beginning of a log shows etcd's real start, or was rotated away. Until then, the script may stop
/// etcd again.
pub(crate) fn has_finished_setup(log: &str) -> bool {
    log.contains("** Starting etcd **") || log.starts_with("{\"level\"")
}

impl EtcdPod {
    pub(crate) fn is_bitnami(&self) -> bool {
        self.settings.get("on-k8s").is_some() || self.find_setting("data-dir") == Some(DATA_DIR)
    }

    /// Returns true if the script has a root password, with which it sets up authentication unless that is enabled.
    pub(crate) fn adds_root_at_start(&self) -> bool {
        let has_variable = !get_named(&self.container, "/env", ROOT_PASSWORD).is_null();
        self.is_bitnami() && (has_variable || self.find_setting("root-password-file").is_some())
    }

    /// Returns true if its preStop hook is the script of the image.
    pub(super) fn has_bitnami_hook(&self) -> bool {
        let command = get_list(get_value(&self.container, "/lifecycle/preStop"), "/exec/command");
        self.is_bitnami()
            && matches!(command, [script] if script.as_str().is_some_and(|path| path.ends_with("/prestop.sh")))
    }

    /// Returns true if that script does nothing.
    pub(super) fn is_hook_disabled(&self) -> bool {
        self.is_on("disable-prestop") || self.etcd_image().contains("milvusdb/")
    }
}

fn name_links(dirs: &MemberDirs, pod: &EtcdPod) -> String {
    format!("{}/member.aside-{}", split_path(&dirs.data).0, pod.uid())
}

/// Gives the files of a held pod second names outside the data directory. They stay if the pod is deleted, and the
/// script runs.
pub(crate) async fn link_data(dirs: &MemberDirs, pod: &EtcdPod) -> Result<()> {
    let script = r#"[ ! -d "$0" ] || [ -e "$1" ] || { cp -alT -- "$0" "$1" && sync -f "$1"; }"#;
    dirs.machine.run_action(&["sh", "-c", script, &dirs.member_dir(), &name_links(dirs, pod)]).await?;
    Ok(())
}

/// Removes those names before the same pod is released. Its data are in place or archived then.
pub(crate) async fn unlink_data(dirs: &MemberDirs, pod: &EtcdPod) -> Result<()> {
    dirs.machine.run_action(&["rm", "-rf", "--", &name_links(dirs, pod)]).await?;
    Ok(())
}

/// Archives what the script has noted about the old member. With these files it would delete the new data, or exit.
pub(crate) async fn archive_notes(dirs: &MemberDirs) -> Result<()> {
    let script = r#"cd "$0" && for file in member_id new_member_envs ../member_removal.log; do
  [ ! -e "$file" ] || mv -T -- "$file" "../${file#../}.before-$1" || exit; done"#;
    dirs.machine.run_action(&["sh", "-c", script, &dirs.data, &current_timestamp()]).await?;
    Ok(())
}

//! The steps that create a container, or create it again. No other file words them: a new container loses the data
//! outside its volumes, and a Compose command without a service recreates the running members too.

use etcdsh_base::units::{escape_word, quote_argument};
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::repairs::list_steps;
use crate::{FixedSettings, StartObstacle, SupervisorReport};

/// Creates a missing container, and leaves all others as they are. A start would bootstrap an empty cluster, if the
/// volume is a new one.
pub const CREATE_MISSING: &str = "`docker compose up --no-start --no-recreate --no-deps SERVICE`";
/// Finds the anonymous volume of a container that was removed.
pub(super) const MOUNT_OLD_VOLUME: &str =
    "find the old volume with `docker volume ls -f dangling=true`, and mount it by its name";
/// Other files may print it only for a member that was just added, and so has no data.
pub(super) const CREATE_AND_START: &str = "`docker compose up -d --no-deps SERVICE`";

/// The steps depend on the state of the whole cluster. With `--rm` or a tmpfs, even a stop loses the data.
pub const MOVE_DATA: &str = "move the data into a named volume, and stop or recreate no container before you have read how: \
                             see \"Moving the data into a volume\" in docs/guides/docker.md";

const RECREATE_STOPPED: &str = "`docker compose up --no-start --no-deps SERVICE`";

/// Where a container has the data of its member. The directories are paths in the container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContainerStorage {
    #[default]
    Unknown,
    /// A named volume or a bind mount.
    Lasting,
    AnonymousVolume {
        dir: String,
    },
    /// The container's own file system, or a tmpfs.
    NoVolume {
        container: String,
        dir: String,
    },
}

/// The way in which an edit reaches a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recreation {
    Compose,
    /// The new container stays stopped, because a recovery starts it.
    ComposeStopped,
    /// The same after an edit that is certain.
    ComposeEdited,
    Stopped,
    WithoutCompose,
}

/// The service from which Compose has created a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComposeService {
    pub(crate) name: String,
    pub(crate) project: String,
    pub(crate) files: Vec<String>,
    /// True for Compose 1, which is the program `docker-compose`.
    pub(crate) is_standalone: bool,
}

impl SupervisorReport {
    /// Puts the service of the member's container, and its file, into a step.
    pub fn name_service(&self, step: &str) -> String {
        let Some(service) = &self.service else { return step.to_owned() };
        let program = if service.is_standalone { "docker-compose" } else { "docker compose" };
        let files = service.files.iter().map(|file| format!("-f {}", quote_argument(file))).join(" ");
        let place = format!("the service {} of {}", escape_word(&service.name), escape_word(&service.files.join(",")));

        step.replace(" SERVICE`", &format!(" {}`", quote_argument(&service.name)))
            .replace("`docker compose up", &format!("`{program} -p {} {files} up", quote_argument(&service.project)))
            .replace(FixedSettings::Compose.describe_place(), &place)
    }
}

impl ContainerStorage {
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }

    /// Returns the storage that one instruction for several containers has to assume.
    pub fn combine(all: impl IntoIterator<Item = Self>) -> Self {
        let mut at_risk = all.into_iter().filter(|storage| *storage != Self::Lasting);
        let first = at_risk.next().unwrap_or(Self::Lasting);
        if at_risk.next().is_some() { Self::Unknown } else { first }
    }

    /// Words an edit, and the recreation that applies it. The text begins with what keeps the data.
    pub fn describe_recreation(&self, edit: &str, recreation: Recreation) -> String {
        const IN_TURN: &str = "at a time, while all others serve";

        self.guard_edit(&match recreation {
            Recreation::Compose => format!("{edit}, and run {CREATE_AND_START} for one member {IN_TURN}"),
            Recreation::ComposeStopped => format!("{edit} (after an edit of the Compose file, run {RECREATE_STOPPED})"),
            Recreation::ComposeEdited => format!("{edit}, and run {RECREATE_STOPPED}"),
            Recreation::Stopped => format!("{edit}, and create the container again with `docker create`"),
            Recreation::WithoutCompose => format!("{edit}, and recreate one container {IN_TURN}"),
        })
    }

    /// Puts what keeps the data before an edit of a container. After any edit of its file, Compose recreates it.
    pub fn guard_edit(&self, edit: &str) -> String {
        let first = match self {
            Self::Lasting => return edit.to_owned(),
            Self::Unknown => {
                "make sure that `docker inspect CONTAINER` lists a named volume or a bind mount for the data directory, \
                 because a new container loses any other data"
            }
            Self::AnonymousVolume { dir } | Self::NoVolume { dir, .. } => {
                &format!("{MOVE_DATA}, with {} as DATA_DIR", escape_word(dir))
            }
        };
        format!("first {first}. Only then {edit}")
    }

    /// Says how a member without a volume gets one, and the data of a quorum that serves without it. That quorum may
    /// have started empty. The same edit removes the member's `obstacles`.
    pub fn suggest_replacement(&self, member: &str, obstacles: &[StartObstacle]) -> Option<String> {
        let Self::NoVolume { container, dir } = self else { return None };
        let further: String = list_steps(obstacles).iter().flat_map(|step| [", ", step]).collect();
        Some(format!(
            "first keep the member's data with `docker cp -a {} DIRECTORY`, and that of the quorum with `snapshot save \
             FILE`. If `ls` shows that the quorum has your keys, mount a volume at {} in the member's service{further}, run \
             {RECREATE_STOPPED}, and run `member replace {}`",
            quote_argument(&format!("{container}:{dir}/.")),
            escape_word(dir),
            quote_argument(member)
        ))
    }

    /// Says where the data may be, if the data directory is empty.
    pub fn suggest_old_volume(&self) -> Option<String> {
        let Self::AnonymousVolume { dir } = self else { return None };
        Some(format!(
            "{} is an anonymous volume, and a new container gets an empty one. If the container was removed, \
             {MOUNT_OLD_VOLUME}; then run {RECREATE_STOPPED} and `cluster recover`",
            escape_word(dir)
        ))
    }
}

//! Words the removal of a member's obstacles, and the start that follows.

use etcdsh_base::screen::join_with_and;
use etcdsh_base::units::{escape_word, quote_argument};
use itertools::Itertools;

use super::Recreation;
use crate::obstacles::RELOAD_UNITS;
use crate::{ExitCause, FixedSettings, SettingPlace, StartObstacle, SupervisorKind, SupervisorReport};

/// Lists the steps of some obstacles, and their edits with those of one file together.
pub(super) fn list_steps(obstacles: &[StartObstacle]) -> Vec<String> {
    let edits = obstacles.iter().flat_map(|obstacle| &obstacle.edits).collect_vec();
    let mut steps = obstacles.iter().filter_map(|obstacle| obstacle.step.clone()).collect_vec();
    for (edit, place) in edits.iter().filter(|(edit, _)| edit.value.is_none()) {
        steps.push(place.describe_edit(&edit.name, None));
    }

    let mut lines = Vec::new();
    for (edit, place) in edits {
        let line = edit.value.as_ref().map(|value| format!("`{}`", place.format_line(&edit.name, value)));
        lines.extend(line.map(|line| (place.describe_place(), line)));
    }
    for file in lines.iter().map(|(file, _)| file).unique() {
        let own = lines.iter().filter(|(other, _)| other == file).map(|(_, line)| line.clone());
        steps.push(format!("set {} in {file}", join_with_and(&own.collect_vec())));
    }
    steps
}

fn is_in_unit(place: &SettingPlace) -> bool {
    place.file.as_ref().is_some_and(|file| file.ends_with(".service") || file.contains(".service.d/"))
}

impl SupervisorReport {
    /// Words all steps on the member's host. A container keeps the settings and the image with which it was created, so
    /// it gets one edit, and one recreation.
    pub fn describe_repair(&self, obstacles: &[StartObstacle]) -> Option<String> {
        let mut steps = list_steps(&obstacles.iter().map(|obstacle| self.fit_step(obstacle)).collect_vec());

        let mut places = obstacles.iter().flat_map(|obstacle| &obstacle.edits).map(|(_, place)| place);
        let may_edit = obstacles.iter().any(StartObstacle::may_edit_definition);
        if places.clone().any(is_in_unit) || (may_edit && self.kind == SupervisorKind::Systemd) {
            steps.retain(|step| step != RELOAD_UNITS);
            steps.push(RELOAD_UNITS.to_owned());
        }

        let repair = Some(steps.iter().unique().join(", and ")).filter(|repair| !repair.is_empty())?;
        let is_edit_certain = places.any(|place| place.find_recreation().is_some());
        let recreation = match (is_edit_certain, &self.service) {
            (true, Some(_)) => Recreation::ComposeEdited,
            (true, None) => Recreation::Stopped,
            (false, _) if may_edit && self.is_without_compose => Recreation::Stopped,
            (false, _) if may_edit && self.container.is_some() => Recreation::ComposeStopped,
            (false, _) => return Some(repair),
        };
        Some(self.name_service(&self.storage.describe_recreation(&repair, recreation)))
    }

    /// Replaces the general remedies that do not work for a container.
    fn fit_step(&self, obstacle: &StartObstacle) -> StartObstacle {
        let is_general = self.container.is_some() && obstacle.setting.is_none() && obstacle.step.is_some();
        let step = match obstacle.cause.filter(|_| is_general) {
            Some(ExitCause::Settings) => {
                let place = self.config_file.as_deref().map(|file| format!(" in {}", escape_word(file)));
                format!("correct that setting{}, or go back to the image that it ran before", place.unwrap_or_default())
            }
            Some(ExitCause::FileLimit) => "raise ulimits.nofile of its container".to_owned(),
            _ => return obstacle.clone(),
        };
        StartObstacle { step: Some(step), ..obstacle.clone() }
    }

    /// Says what to do about [`Self::doubt`]. A container keeps the health check with which it was created.
    pub fn suggest_for_doubt(&self) -> Option<String> {
        let (_, edit) = self.doubt.as_ref()?;
        let (place, recreation) = match (&self.container, self.is_without_compose) {
            (None, _) => return Some(edit.clone()),
            (_, true) => (FixedSettings::Container, Recreation::WithoutCompose),
            (_, false) => (FixedSettings::Compose, Recreation::Compose),
        };
        let edit = format!("in {}, {edit}", place.describe_place());
        Some(self.name_service(&self.storage.describe_recreation(&edit, recreation)))
    }

    /// Words a start or a restart by hand, which does not wait for a quorum.
    pub fn describe_restart(&self) -> Option<String> {
        let (command, name) = match (self.kind, &self.unit, &self.container) {
            (SupervisorKind::Systemd, Some(unit), _) => ("systemctl restart --no-block", unit),
            // A kubelet starts an edited manifest by itself, and a new one has no back-off.
            (SupervisorKind::Kubelet, Some(unit), _) => ("systemctl restart", unit),
            (_, _, name) => ("docker restart", name.as_ref()?),
        };
        Some(format!("run `{command} {}`", quote_argument(name)))
    }
}

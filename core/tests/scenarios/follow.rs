//! Follows the commands that a scenario prints, as an operator would. None may be a usage error or lead in a circle.

use etcdsh_base::args::{Args as _, complete_args};
use etcdsh_base::value::{Record, Value};
use etcdsh_change::ChangeArgs;
use etcdsh_change::recovery::by_hand::list_steps_by_hand;
use etcdsh_change::recovery::cluster_advice::advise_on_cluster;
use etcdsh_change::recovery::planner::{BackupCopy, RecoveryPlan, RecoveryRequest};
use etcdsh_change::recovery::{advise_on_member, warnings};
use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::frontend::text_commands::TextCommand;
use etcdsh_core::ops::recover::{Args, check_source_usable};
use etcdsh_observe::state::cluster_choice::JoiningMember;
use etcdsh_observe::state::facts::RecoveryFacts;
use etcdsh_observe::state::inference::infer_observed;
use etcdsh_observe::state::states::ClusterDiagnosis;

use crate::line::to_peer_url;
use crate::with_plan;

/// The only backup whose facts a scenario has. Any other path is a placeholder.
const BACKUP_FILE: &str = "backup.db";

/// Lists what is wrong with the advice of a check, and with all that follows from it.
pub(crate) fn follow_health(facts: &RecoveryFacts) -> Vec<String> {
    let (advice, warning) = advise_on_cluster(facts, &infer_observed(facts, None), None);
    let mut texts: Vec<_> = advice.members.into_iter().map(|member| member.remedy).collect();
    texts.push(advice.remedy);
    texts.extend(advice.set_faults.into_iter().map(|fault| fault.remedy));
    texts.extend(warning);

    let mut operator = ScenarioOperator { facts, path: Vec::new(), faults: Vec::new() };
    for text in texts {
        operator.follow_text(&text, &RecoveryRequest::default());
    }
    operator.faults
}

/// The same for a recovery.
pub(crate) fn follow_recovery(facts: &RecoveryFacts, request: RecoveryRequest) -> Vec<String> {
    let mut operator = ScenarioOperator { facts, path: Vec::new(), faults: Vec::new() };
    operator.recover("the scenario's command", request, None);
    operator.faults
}

struct ScenarioOperator<'f> {
    facts: &'f RecoveryFacts,
    /// The recoveries that have led here. None of them has changed anything.
    path: Vec<(String, RecoveryRequest)>,
    faults: Vec<String>,
}

impl ScenarioOperator<'_> {
    fn add_fault(&mut self, line: &str, problem: &str) {
        let before: String = self.path.iter().flat_map(|(line, _)| [line, " -> "]).collect();
        self.faults.push(format!("{before}`{line}` {problem}"));
    }

    fn recover(&mut self, line: &str, request: RecoveryRequest, args: Option<&Args>) {
        let asked = request.clone();
        with_plan(self.facts, request, |diagnosis, plan, request| {
            if let Some(args) = args {
                let checked = args.check(diagnosis.evidence, None, request.pinned);
                if let Err(error) = checked.and_then(|()| check_source_usable(diagnosis, request))
                    && error.argument_name().is_some()
                {
                    return self.add_fault(line, &format!("is a usage error: {error}"));
                }
            }

            self.path.push((line.to_owned(), asked));
            for text in list_texts(diagnosis, plan, request) {
                // No scenario has the facts after a step.
                if plan.steps.is_empty() {
                    self.follow_text(&text, request);
                } else {
                    self.check_commands(&text);
                }
            }
            self.path.pop();
        });
    }

    fn follow_text(&mut self, text: &str, earlier: &RecoveryRequest) {
        for (line, call) in self.check_commands(text) {
            // Advice may repeat the plain command after a repair, but not in place of one.
            let is_plain = ["cluster recover", "cluster recover --dry-run"].contains(&line.as_str());
            let is_first_step =
                text.strip_prefix(&format!("run `{line}`")).is_some_and(|rest| !rest.contains(" when "));
            if is_plain && !is_first_step && !self.path.is_empty() {
                continue;
            }

            let Some(mut request) = apply_options(earlier, &call) else { continue };
            if self.has_empty_source(&request) {
                request.backup.take_if(|backup| !backup.is_named);
            }

            if self.path.iter().any(|(_, tried)| has_same_options(tried, &request)) {
                self.add_fault(&line, &format!("leads in a circle: {text}"));
            } else {
                self.recover(&line, request, Some(&call.args));
            }
        }
    }

    /// A recovery does not open the backups of the profile if the operator has chosen an empty cluster.
    fn has_empty_source(&self, request: &RecoveryRequest) -> bool {
        let has_data = with_plan(self.facts, request.clone(), |diagnosis, _, _| diagnosis.best_with_data().is_some());
        request.source.is_some() && has_data == Some(false)
    }

    /// Checks each command in a text, and returns the recoveries among them.
    fn check_commands(&mut self, text: &str) -> Vec<(String, ChangeArgs<Args>)> {
        let parts: Vec<_> = text.split('`').collect();
        let mut recoveries = Vec::new();
        for &[before, line] in parts.as_chunks().0 {
            match self.parse_command(line, before.ends_with("run ")) {
                Ok(Some(call)) => recoveries.push((line.to_owned(), call)),
                Ok(None) => {}
                Err(problem) => self.add_fault(line, &format!("is a usage error: {problem}")),
            }
        }
        recoveries
    }

    /// A text may also name a command without its arguments, unless it says to run that.
    fn parse_command(&self, line: &str, is_to_run: bool) -> Result<Option<ChangeArgs<Args>>, String> {
        let Some(command) = TextCommand::parse(line) else {
            let group = line.split_once(' ').map(|(first, _)| first);
            let is_own =
                line.starts_with("--") || CATALOGUE.iter().any(|entry| entry.spec.name.split(' ').next() == group);
            return if is_own { Err("the catalogue has no such command or option".to_owned()) } else { Ok(None) };
        };
        let Some(entry) = command.entry else { return Ok(None) };

        let own = command.arguments.into_iter().filter(|argument| !argument.selects_source);
        let given: Record = own.map(|argument| (argument.param.name, argument.value)).collect();
        for (name, value) in given.iter() {
            entry.param_list.check_arg(name, Some(value.clone())).map_err(|error| error.to_string())?;
        }
        let names: Vec<_> = given.iter().map(|(name, _)| name).collect();
        if let Some(missing) = entry.param_list.find_missing(&names)
            && (is_to_run || !names.is_empty())
        {
            return Err(missing.to_string());
        }
        self.check_against_facts(entry.spec.name, &given)?;

        // No scenario says what an encrypted backup holds.
        if entry.spec.name != "cluster recover" || names.contains(&"identity") {
            return Ok(None);
        }
        let params = [ChangeArgs::<Args>::PARAMS, ChangeArgs::<Args>::SHARED_PARAMS];
        Ok(Some(ChangeArgs::read(complete_args(&params, given, &|path| path.into()).unwrap()).unwrap()))
    }

    fn check_against_facts(&self, operation: &str, given: &Record) -> Result<(), String> {
        if operation == "profile init" && !self.facts.hosts.is_empty() && given.get("force").is_none() {
            return Err("the profile exists".to_owned());
        }

        if operation == "profile init" && !self.facts.profile.setup.platform.has_driver() {
            return Err("it writes no hosts that a recovery could use".to_owned());
        }

        let view = &self.facts.view;
        if ["member remove", "member replace"].contains(&operation)
            && let Some(name) = given.get("member").and_then(Value::as_text)
            && view.list_not_reached().iter().any(|not_reached| not_reached == name)
        {
            return Err(format!("{name} is only unreachable from here"));
        }
        Ok(())
    }
}

/// Lists the advice in the result of a dry run.
pub(crate) fn list_texts(
    diagnosis: &ClusterDiagnosis<'_>,
    plan: &RecoveryPlan<'_>,
    request: &RecoveryRequest,
) -> Vec<String> {
    let mut texts = Vec::new();
    for refusal in &plan.refusals {
        texts.push(refusal.render_without_steps(diagnosis, request).remedy);
    }
    for at in &plan.left_alone {
        texts.push(advise_on_member(diagnosis, &diagnosis.members[*at], request));
    }
    texts.extend(list_steps_by_hand(diagnosis, plan, request));

    if plan.refusals.is_empty() {
        texts.extend(warnings::describe_outsiders(diagnosis, plan, request));
        texts.extend(warnings::warn_of_other_clusters(diagnosis, request));
        texts.extend(warnings::warn_of_new_addresses(diagnosis, plan, request));
        texts.extend(warnings::warn_of_old_peer_urls(diagnosis));
    }
    texts
}

/// Returns the request of a printed command, unless it has a placeholder. What the backups and the journal have shown
/// stays.
fn apply_options(earlier: &RecoveryRequest, call: &ChangeArgs<Args>) -> Option<RecoveryRequest> {
    let args = &call.args;
    let mut request = RecoveryRequest {
        source: args.source.clone(),
        lost: args.lost.clone(),
        rejoin: args.rejoin.clone(),
        resets_root_password: args.reset_root_password,
        paths: args.backup.iter().map(|path| ("--backup", path.clone())).collect(),
        ..earlier.clone()
    };
    request.set_allowed(&call.options.allow);

    request.left_out.retain(|name, _| !earlier.lost.contains(name));
    request.left_out.extend(args.lost.iter().map(|name| (name.clone(), vec![to_peer_url(name)])));
    request.joining.retain(|joining| !earlier.rejoin.contains(&joining.name));
    for name in &args.rejoin {
        request.joining.push(JoiningMember { name: name.clone(), peer_urls: vec![to_peer_url(name)], is_voter: true });
    }

    match &args.backup {
        Some(path) if path.as_os_str() != BACKUP_FILE => return None,
        Some(_) => request.backup = Some(name_backup(&request)),
        None => {}
    }
    Some(request)
}

/// Returns the backup of a scenario as a recovery sees it if the operator has passed it.
fn name_backup(request: &RecoveryRequest) -> BackupCopy {
    let missing = request.history.missing.first();
    let listed = || BackupCopy::new(BACKUP_FILE.into(), missing.unwrap().revision, 0);
    let mut backup = BackupCopy { is_named: true, ..request.backup.clone().unwrap_or_else(listed) };

    if request.allows_dropped_log {
        backup.continues_best |= backup.doubt.take().is_some();
        backup.is_chosen |= missing.is_some() && request.source.is_none();
    }
    backup
}

fn has_same_options(one: &RecoveryRequest, other: &RecoveryRequest) -> bool {
    one.source == other.source
        && one.lost == other.lost
        && one.rejoin == other.rejoin
        && one.paths == other.paths
        && one.list_allowed() == other.list_allowed()
}

//! Shows results as the command line does, through Nushell's `display_output` hook. Pipelines keep the whole value.
//!
//! A result carries a content type with its span. Most filters keep the content type, but give their output another
//! span, so the hook passes that on without reading it. `etcd display` then compares the rest with the result that the
//! plugin has kept.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};

use etcdsh_core::catalogue::CATALOGUE;
use etcdsh_core::codes;
use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::standard_streams::StandardStreams;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::ScreenEvents;
use etcdsh_core::output::log_lines::{list_log_lines, name_outcome};
use etcdsh_core::output::multi_cluster::overview::build_overview;
use etcdsh_core::report::{OperationOutput, ReportShape};
use etcdsh_core::screen::{ResultScreen, ScreenPart};
use etcdsh_core::spec::OperationEffect;
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Value;
use itertools::Itertools;
use nu_plugin::{EngineInterface, EvaluatedCall, SimplePluginCommand};
use nu_protocol::{Example, LabeledError, PipelineData, Signature, Span, SyntaxShape, Type, Value as NuValue, record};
use parking_lot::Mutex;

use crate::columns::{is_answer, is_findings_table};
use crate::error::qualify_code;
use crate::progress_output::ProgressOutput;
use crate::prompt::{CallPlace, find_last_input};
use crate::syntax::translate_text;
use crate::terminal::choose_style;
use crate::{EtcdPlugin, signature};

const CONTENT_TYPE: &str = "application/x-etcdsh; at=";
/// The variable that shows that the hook is installed. It is a record, so other programs do not inherit it.
const VARIABLE: &str = "ETCDSH_DISPLAY";
/// The length of the longest collected list whose answers the hook shows.
const KEPT_RESULTS: usize = 200;

/// What one call needs for the hook.
pub struct ResultDisplay {
    entry: &'static CatalogueEntry,
    is_multi_cluster: bool,
    has_hook: bool,
    /// True for a change or a dry run whose result the user may never see.
    is_logged: bool,
    place: CallPlace,
    screen: ScreenEvents,
}

impl ResultDisplay {
    pub(crate) fn new(
        engine: &EngineInterface,
        entry: &'static CatalogueEntry,
        is_multi_cluster: bool,
        place: CallPlace,
    ) -> Self {
        let has_hook =
            std::io::stderr().is_terminal() && matches!(engine.get_env_var(VARIABLE), Ok(Some(NuValue::Record { .. })));
        let is_logged = entry.spec.effect != OperationEffect::Reads && !place.is_displayed;
        ResultDisplay { entry, is_multi_cluster, has_hook, is_logged, place, screen: ScreenEvents::default() }
    }

    /// Shows an event, unless the hook or the log will say the same.
    pub fn show_event(&self, output: &ProgressOutput, event: &OperationEvent) {
        let is_on_screen = self.screen.keep(event);

        if self.is_logged {
            if !is_on_screen {
                output.log_event(event);
            }
            return;
        }

        let is_in_result = is_on_screen || matches!(event, OperationEvent::ClusterCount { .. });
        let is_shown_by_hook = self.has_hook && is_in_result;
        if !is_shown_by_hook {
            output.show_event(event);
        }
    }

    /// Returns the screen of a result. That of the last of several backups or clusters does not stand for all of them.
    pub fn take_screen(&self, output: &OperationOutput) -> Option<ResultScreen> {
        let is_list =
            matches!((self.entry.shape, output), (ReportShape::Record(_), OperationOutput::Value(Value::List(_))));
        if is_list || self.is_multi_cluster { None } else { self.screen.take_screen() }
    }

    /// Logs a change that may not be displayed, and returns the lines.
    pub fn log_change(
        &self,
        output: &ProgressOutput,
        result: &OperationOutput,
        screen: Option<&ResultScreen>,
    ) -> Vec<String> {
        let (OperationOutput::Value(value), true) = (result, self.is_logged) else { return Vec::new() };

        let lines = list_log_lines(&self.entry.spec, value, screen);
        for line in &lines {
            output.log_event(&OperationEvent::Summary { message: line.clone() });
        }
        lines
    }

    /// Returns what the hook can add to the log of a change.
    fn format_rest(&self, value: &Value, screen: &ResultScreen, log: &[String]) -> LoggedResult {
        let is_dry_run = value.as_record().and_then(|report| report.get("executed")) == Some(&Value::Bool(false));

        let mut rest = ResultScreen { answer: String::new(), ..screen.clone() };
        rest.next.take_if(|next| log.iter().any(|line| line.ends_with(next.as_str())));
        rest.parts.retain(|part| match part {
            ScreenPart::Line(line) => !log.contains(line),
            // Those of a dry run are its refusals and its plan.
            ScreenPart::Items(_) => !is_dry_run,
            _ => true,
        });

        let word = name_outcome(value);
        let rest = choose_style().format_screen(&rest, value, self.entry.shape.columns());
        LoggedResult { input: self.place.input, rest, word }
    }

    /// Formats a result for the hook. Streams, tables without a screen, and single keys or objects are left to Nushell.
    pub fn format_output(
        &self,
        output: &OperationOutput,
        screen: Option<&ResultScreen>,
        log: &[String],
        streams: &StandardStreams,
    ) -> Option<ResultText> {
        let OperationOutput::Value(value) = output else { return None };
        if !self.has_hook {
            return None;
        }

        let style = choose_style();
        let text = if self.is_multi_cluster {
            let (overview, columns) = build_overview(self.entry, value);
            style.format_value(&overview, columns)
        } else {
            match (self.entry.shape, value, screen) {
                (ReportShape::Record(columns), Value::Record(_), Some(screen))
                | (ReportShape::Table(columns), _, Some(screen)) => style.format_screen(screen, value, columns),
                (ReportShape::Record(columns), Value::Record(_), None) => style.format_value(value, columns),
                _ => return None,
            }
        };

        let answer = screen.map(|screen| escape_text(&streams.hide_copy(&translate_text(&screen.answer))));
        let logged = if log.is_empty() { None } else { screen.map(|screen| self.format_rest(value, screen, log)) };
        Some(ResultText { whole: streams.hide_copy(&text), answer, logged })
    }
}

/// What the hook shows for a result.
pub struct ResultText {
    whole: String,
    /// The sentence that stands for it in a list.
    answer: Option<String>,
    logged: Option<LoggedResult>,
}

/// What the hook shows in place of those right after the log, so that the summary appears once.
struct LoggedResult {
    /// The input at the prompt during which it was logged.
    input: Option<Span>,
    rest: String,
    word: &'static str,
}

/// The results that have a text for the hook, the newest first.
#[derive(Default)]
pub struct RecentResults(Mutex<VecDeque<(NuValue, ResultText)>>);

impl RecentResults {
    /// Keeps a result that has a text, and marks it for the hook.
    pub fn present(&self, result: PipelineData, shape: ReportShape, text: Option<ResultText>) -> PipelineData {
        let PipelineData::Value(value, metadata) = result else { return result };
        let Some(text) = text else {
            print_findings(&value, shape);
            return PipelineData::value(value, metadata);
        };

        let mut kept = self.0.lock();
        kept.push_front((value.clone(), text));
        kept.truncate(KEPT_RESULTS);

        let content_type = format!("{CONTENT_TYPE}{}", value.span().start);
        PipelineData::value(value, metadata.unwrap_or_default().with_content_type(Some(content_type)))
    }
}

/// Prints the messages and codes of findings on a terminal without the hook. Nushell draws no column after a long
/// text, which is the remedy.
fn print_findings(result: &NuValue, shape: ReportShape) {
    let Ok(rows) = result.as_list() else { return };
    if !is_findings_table(shape.columns()) || !std::io::stderr().is_terminal() {
        return;
    }

    for row in rows {
        let text = |name| row.as_record().ok()?.get(name)?.as_str().ok();
        if let (Some(severity), Some(message), Some(code)) = (text("severity"), text("message"), text("code")) {
            let subject: String =
                ["cluster", "member"].into_iter().filter_map(text).map(|name| [name, ": "].concat()).collect();
            let _ = writeln!(std::io::stderr(), "{}", escape_text(&format!("{severity}: {subject}{message} [{code}]")));
        }
    }
}

pub struct DisplayCommand;

impl SimplePluginCommand for DisplayCommand {
    type Plugin = EtcdPlugin;

    fn name(&self) -> &'static str {
        "etcd display"
    }

    fn signature(&self) -> Signature {
        let types = vec![(Type::Nothing, Type::String), (Type::Any, Type::Any)];
        Signature::build(self.name()).category(signature::command_category()).input_output_types(types).switch(
            "answer",
            "Return only the first sentence, for any recent result.",
            None,
        )
    }

    fn description(&self) -> &'static str {
        "Format the last result for the hook from `etcd display-hook`; any other input gives an empty string."
    }

    fn run(
        &self,
        plugin: &EtcdPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        input: &NuValue,
    ) -> Result<NuValue, LabeledError> {
        let is_just_logged = |logged: &&LoggedResult| logged.input == find_last_input(engine, call.head);
        let mut kept = plugin.recent_results.0.lock();

        if call.has_flag("answer")? {
            let text = kept.iter().find(|(value, _)| value == input).map(|(_, text)| text);
            let answer = text.and_then(|text| match text.logged.as_ref().filter(is_just_logged) {
                Some(logged) => Some(logged.word),
                None => text.answer.as_deref(),
            });
            return Ok(NuValue::string(answer.unwrap_or_default(), call.head));
        }

        let Some((_, text)) = kept.pop_front().filter(|(value, _)| value == input) else {
            return Ok(NuValue::string("", call.head));
        };
        Ok(match text.logged.as_ref().filter(is_just_logged) {
            // With an empty string, the previous hook would show the value.
            Some(logged) if logged.rest.is_empty() => NuValue::nothing(call.head),
            Some(logged) => NuValue::string(&logged.rest, call.head),
            None => NuValue::string(&text.whole, call.head),
        })
    }
}

pub struct HookCommand;

impl SimplePluginCommand for HookCommand {
    type Plugin = EtcdPlugin;

    fn name(&self) -> &'static str {
        "etcd display-hook"
    }

    fn signature(&self) -> Signature {
        Signature::build(self.name())
            .category(signature::command_category())
            .input_output_type(Type::Nothing, Type::String)
            .required(
                "previous",
                SyntaxShape::Any,
                "The hook that shows all other values: a closure, a string or null.",
            )
    }

    fn description(&self) -> &'static str {
        "Return a display_output hook that shows results as briefly as the command line does."
    }

    fn examples(&self) -> Vec<Example<'_>> {
        let example = "$env.config.hooks.display_output = etcd display-hook $env.config.hooks.display_output";
        vec![Example { example, description: "Install the hook, at the end of config.nu", result: None }]
    }

    fn run(
        &self,
        _: &EtcdPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        _: &NuValue,
    ) -> Result<NuValue, LabeledError> {
        let previous: NuValue = call.req(0)?;
        let pass_on = match &previous {
            NuValue::String { val, .. } if val.contains(CONTENT_TYPE) => return Ok(previous),
            NuValue::String { val, .. } => val.clone(),
            NuValue::Closure { .. } => format!("do $env.{VARIABLE}.previous"),
            NuValue::Nothing { .. } => "table".to_owned(),
            other => {
                let error = LabeledError::new("the previous hook is neither a closure nor a string");
                return Err(error
                    .with_code(qualify_code(codes::INVALID_ARGUMENT))
                    .with_label("pass its code instead", other.span()));
            }
        };
        engine.add_env_var(VARIABLE, NuValue::record(record! { "previous" => previous }, call.head))?;

        // Without `peek`, the hook could not look at a stream without collecting it.
        let pass_on = if engine.find_decl("peek")?.is_some() { build_list_hook(&pass_on) } else { pass_on };
        Ok(NuValue::string(build_hook(&pass_on), call.head))
    }
}

/// Returns the code of the hook. Old versions of Nushell have no span in their metadata.
fn build_hook(pass_on: &str) -> String {
    format!(
        "metadata access {{|about|
            if ($about.content_type? | default '' | str starts-with $'{CONTENT_TYPE}($about.span?.start?)') {{
                collect {{|value|
                let text = try {{ $value | etcd display }} catch {{ '' }}
                if $text != '' {{ $text }} else {{ $value | do {{
                    {pass_on}
                }} }} }}
            }} else {{
                {pass_on}
            }}
        }}"
    )
}

/// Returns the code that replaces the results in a list by their answers. It calls the plugin only if the first item
/// begins like a result.
fn build_list_hook(pass_on: &str) -> String {
    let columns = CATALOGUE.iter().flat_map(|entry| entry.shape.columns());
    let names = columns.filter(|column| is_answer(column)).map(|column| column.name).unique().join(" ");

    format!(
        "peek 1 | metadata access {{|about|
            if (try {{ ($about.peek.value.0 | columns | first) in [{names}] }} catch {{ false }}) {{
                each --keep-empty {{|item|
                    let answer = try {{ $item | etcd display --answer }} catch {{ '' }}
                    if $answer != '' {{ $answer }} else {{ $item }}
                }} | do {{
                    {pass_on}
                }}
            }} else {{
                {pass_on}
            }}
        }}"
    )
}

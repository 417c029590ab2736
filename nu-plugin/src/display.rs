//! Shows results as the command line does, through Nushell's `display_output` hook. Pipelines keep the whole value.
//!
//! A result carries a content type with its span. Most filters keep the content type, but give their output another span, so the hook
//! passes that on without reading it. `etcd display` then compares the rest with the result that the plugin has kept.

use std::io::{IsTerminal, Write};
use std::sync::{Mutex, PoisonError};

use etcdsh_core::event::OperationEvent;
use etcdsh_core::frontend::standard_streams::StandardStreams;
use etcdsh_core::operation::CatalogueEntry;
use etcdsh_core::output::display::ScreenEvents;
use etcdsh_core::output::multi_cluster::overview::build_overview;
use etcdsh_core::report::{OperationOutput, ReportShape};
use etcdsh_core::units::escape_text;
use etcdsh_core::value::Value;
use nu_plugin::{EngineInterface, EvaluatedCall, SimplePluginCommand};
use nu_protocol::{Example, LabeledError, PipelineData, Signature, SyntaxShape, Type, Value as NuValue, record};

use crate::column_order::is_findings_table;
use crate::progress_output::ProgressOutput;
use crate::terminal::choose_style;
use crate::{EtcdPlugin, signature};

const CONTENT_TYPE: &str = "application/x-etcdsh; at=";
/// The variable that shows that the hook is installed. It is a record, so other programs do not inherit it.
const VARIABLE: &str = "ETCDSH_DISPLAY";

/// What one call needs for the hook.
pub struct ResultDisplay {
    entry: &'static CatalogueEntry,
    is_multi_cluster: bool,
    has_hook: bool,
    screen: ScreenEvents,
}

impl ResultDisplay {
    pub fn new(engine: &EngineInterface, entry: &'static CatalogueEntry, is_multi_cluster: bool) -> Self {
        let has_hook =
            std::io::stderr().is_terminal() && matches!(engine.get_env_var(VARIABLE), Ok(Some(NuValue::Record { .. })));
        ResultDisplay { entry, is_multi_cluster, has_hook, screen: ScreenEvents::default() }
    }

    /// Shows an event, unless the hook will say the same.
    pub fn show_event(&self, output: &ProgressOutput, event: &OperationEvent) {
        let is_repeated =
            self.has_hook && (self.screen.keep(event) || matches!(event, OperationEvent::ClusterCount { .. }));
        if !is_repeated {
            output.show_event(event);
        }
    }

    /// Formats a result for the hook. Streams, tables without a screen, and single keys or objects are left to Nushell.
    pub fn format_output(&self, output: &OperationOutput, streams: &StandardStreams) -> Option<String> {
        let (OperationOutput::Value(value), true) = (output, self.has_hook) else { return None };
        let style = choose_style();
        let text = match (self.entry.shape, value, self.screen.take_screen()) {
            _ if self.is_multi_cluster => {
                let (overview, columns) = build_overview(self.entry, value);
                style.format_value(&overview, columns)
            }
            (ReportShape::Record(columns), Value::Record(_), Some(screen))
            | (ReportShape::Table(columns), _, Some(screen)) => style.format_screen(&screen, value, columns),
            (ReportShape::Record(columns), Value::Record(_), None) => style.format_value(value, columns),
            _ => return None,
        };
        Some(streams.hide_copy(&text))
    }
}

/// The last result that has a text for the hook.
#[derive(Default)]
pub struct LastResult(Mutex<Option<(NuValue, String)>>);

impl LastResult {
    /// Keeps a result that has a text, and marks it for the hook.
    pub fn present(&self, result: PipelineData, shape: ReportShape, text: Option<String>) -> PipelineData {
        let PipelineData::Value(value, metadata) = result else { return result };
        let Some(text) = text else {
            print_findings(&value, shape);
            return PipelineData::value(value, metadata);
        };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((value.clone(), text));
        let content_type = format!("{CONTENT_TYPE}{}", value.span().start);
        PipelineData::value(value, metadata.unwrap_or_default().with_content_type(Some(content_type)))
    }
}

/// Prints the messages of findings on a terminal without the hook. Nushell draws only one column of long text, which is the remedy.
fn print_findings(result: &NuValue, shape: ReportShape) {
    let rows = result.as_list().ok().filter(|_| is_findings_table(shape.columns()) && std::io::stderr().is_terminal());
    for row in rows.into_iter().flatten() {
        let text = |name| row.as_record().ok()?.get(name)?.as_str().ok();
        if let (Some(severity), Some(message)) = (text("severity"), text("message")) {
            let subject: String =
                ["cluster", "member"].into_iter().filter_map(text).map(|name| [name, ": "].concat()).collect();
            let _ = writeln!(std::io::stderr(), "{}", escape_text(&format!("{severity}: {subject}{message}")));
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
        let types = vec![(Type::Nothing, Type::String), (Type::Any, Type::String)];
        Signature::build(self.name()).category(signature::command_category()).input_output_types(types)
    }

    fn description(&self) -> &'static str {
        "Format the last result for the hook from `etcd display-hook`; any other input gives an empty string."
    }

    fn run(
        &self,
        plugin: &EtcdPlugin,
        _: &EngineInterface,
        call: &EvaluatedCall,
        input: &NuValue,
    ) -> Result<NuValue, LabeledError> {
        let kept = plugin.last_result.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let text = kept.filter(|(value, _)| value == input).map(|(_, text)| text);
        Ok(NuValue::string(text.unwrap_or_default(), call.head))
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
                    .with_code("etcd::invalid_argument")
                    .with_label("pass its code instead", other.span()));
            }
        };
        engine.add_env_var(VARIABLE, NuValue::record(record! { "previous" => previous }, call.head))?;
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

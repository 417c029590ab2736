//! A plugin that makes up the rows of `etcd keys --keys-only`. It shows what Nushell's protocol alone costs.

use nu_plugin::{EngineInterface, EvaluatedCall, Plugin, PluginCommand};
use nu_protocol::{LabeledError, ListStream, PipelineData, Signature, Span, SyntaxShape, Value, record};

struct MinimalPlugin;

impl Plugin for MinimalPlugin {
    fn version(&self) -> String {
        env!("CARGO_PKG_VERSION").to_owned()
    }

    fn commands(&self) -> Vec<Box<dyn PluginCommand<Plugin = Self>>> {
        vec![Box::new(MinimalKeys)]
    }
}

struct MinimalKeys;

impl PluginCommand for MinimalKeys {
    type Plugin = MinimalPlugin;

    fn name(&self) -> &'static str {
        "minimal keys"
    }

    fn description(&self) -> &'static str {
        "Stream generated keys."
    }

    fn signature(&self) -> Signature {
        Signature::build(self.name()).required("count", SyntaxShape::Int, "Number of rows.")
    }

    fn run(
        &self,
        _plugin: &MinimalPlugin,
        engine: &EngineInterface,
        call: &EvaluatedCall,
        _input: PipelineData,
    ) -> Result<PipelineData, LabeledError> {
        let count: i64 = call.req(0)?;
        let span = call.head;

        let rows = (0..count).map(move |number| build_row(number, span));
        Ok(PipelineData::list_stream(ListStream::new(rows, span, engine.signals().clone()), None))
    }
}

fn build_row(number: i64, span: Span) -> Value {
    let revision = Value::int(number / 128, span);
    let fields = record! {
        "key" => Value::string(format!("bench/{number:09}"), span),
        "value" => Value::nothing(span),
        "size" => Value::nothing(span),
        "version" => Value::int(1, span),
        "mod_revision" => revision.clone(),
        "create_revision" => revision,
        "lease" => Value::nothing(span),
    };
    Value::record(fields, span)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `nu-plugin` alone serves only the release of Nushell that it belongs to.
    nu_plugin_etcd::wire::serve_nushell(|_| MinimalPlugin)
}

//! Predefined variables such as `etcd`. Unlike other variables, they are visible in every function and closure.

use std::sync::Arc;

use etcdsh_core::error::ErrorInfo;
use parking_lot::Mutex;
use rhai::{AST, ASTNode, Dynamic, Engine, EvalAltResult, EvalContext, Expr, Position, Scope, Stmt};

use crate::script::caught::CaughtValues;
use crate::script::cluster::Cluster;
use crate::script::error::{EngineResult, to_engine_error};
use crate::script::parsing::{CAUGHT_SUFFIX, COPY_SUFFIX, strip_suffix};
use crate::script::session::ScriptSession;
use crate::script::stream;

/// Name of the variable that holds the default cluster.
const ETCD: &str = "etcd";

/// Predefined variables and their descriptions.
pub const PREDEFINED_VARIABLES: &[(&str, &str)] = &[
    (ETCD, "the cluster from the command line, the environment or config.toml"),
    ("args", "the arguments of the script, as an array of strings"),
    ("opts", "the values of --set NAME=VALUE, as a map of strings"),
    ("script_path", "the path of the script file, or ()"),
];

/// What the interactive shell keeps as `ans` if the screen has shown only the first rows of a stream.
#[derive(Debug, Clone, thiserror::Error, ErrorInfo)]
#[error("that result was not kept, because only its first rows were read")]
#[info(code = "stream_taken")]
#[help("to get all rows, repeat the command after `let rows =`, or send it to a pipe or a file")]
pub(crate) struct CutResult;

/// Values of the predefined variables.
pub(crate) struct PredefinedVariables {
    session: Arc<ScriptSession>,
    /// Value of `etcd`, set again for each evaluation.
    etcd: Mutex<Dynamic>,
    args: Dynamic,
    opts: Dynamic,
    script_path: Dynamic,
    /// Scripts that have defined their own `etcd` in this evaluation.
    redefined_in: Mutex<Vec<String>>,
}

impl PredefinedVariables {
    pub(crate) fn new(session: &Arc<ScriptSession>) -> Self {
        let setup = &session.setup;
        let opts = setup.opts.iter().map(|(name, value)| (name.as_str().into(), value.clone().into()));
        PredefinedVariables {
            session: Arc::clone(session),
            etcd: Mutex::new(Dynamic::from(Cluster::from_settings(session))),
            args: Dynamic::from_array(setup.args.iter().cloned().map(Dynamic::from).collect()),
            opts: Dynamic::from_map(opts.collect()),
            script_path: setup.script_path.clone().map_or(Dynamic::UNIT, Dynamic::from),
            redefined_in: Mutex::default(),
        }
    }

    /// Sets and returns `etcd`: the variable of that name, or else the cluster from the settings, which are read again.
    pub(crate) fn refresh_etcd(&self, scope: &Scope<'_>) -> Dynamic {
        let own = scope.get(ETCD).map(Dynamic::flatten_clone);
        let etcd = own.unwrap_or_else(|| Dynamic::from(Cluster::from_settings(&self.session)));
        if let Some(cluster) = etcd.read_lock::<Cluster>() {
            self.session.selected.set(&cluster);
        }

        *self.etcd.lock() = etcd.clone();
        etcd
    }

    /// Prepares an evaluation.
    pub(crate) fn begin_evaluation(&self, scope: &Scope<'_>, script: &AST) {
        drop(self.refresh_etcd(scope));

        let mut redefined_in = self.redefined_in.lock();
        redefined_in.clear();
        if scope.contains(ETCD) && assigns_etcd(script) {
            redefined_in.push(script.source().unwrap_or_default().to_owned());
        }
    }

    /// Returns the value of `etcd`.
    pub(crate) fn current_etcd(&self) -> Dynamic {
        self.etcd.lock().clone()
    }

    fn find_value(&self, name: &str) -> Option<Dynamic> {
        match name {
            ETCD => Some(self.current_etcd()),
            "args" => Some(self.args.clone()),
            "opts" => Some(self.opts.clone()),
            "script_path" => Some(self.script_path.clone()),
            _ => None,
        }
    }

    /// Reports whether `etcd` means one cluster in a function and another one in its script.
    fn is_redefined(&self, context: &EvalContext<'_, '_, '_, '_, '_, '_>) -> bool {
        let source = context.source().unwrap_or_default();
        context.call_level() > 0 && self.redefined_in.lock().iter().any(|known| known == source)
    }
}

/// Reports whether a script assigns a value to an existing `etcd`.
fn assigns_etcd(script: &AST) -> bool {
    let mut found = false;
    script.walk(&mut |path: &[ASTNode<'_>]| {
        if let Some(ASTNode::Stmt(Stmt::Assignment(parts))) = path.last() {
            found |= matches!(&parts.1.lhs, Expr::Variable(variable, ..) if variable.1 == ETCD);
        }
        !found
    });
    found
}

/// Resolves the predefined variables and those that [`crate::script::parsing`] has renamed, and copies captured
/// handles.
pub(super) fn resolve_variables(engine: &mut Engine, predefined: &Arc<PredefinedVariables>, caught: Arc<CaughtValues>) {
    let values = Arc::clone(predefined);
    engine.on_var(move |name, index, mut context| {
        let own = strip_suffix(name);
        if own.starts_with("ans") && context.scope().get(own).is_some_and(Dynamic::is::<CutResult>) {
            return Err(to_engine_error(CutResult.into(), &values.session, None));
        }

        if name.ends_with(CAUGHT_SUFFIX)
            && let Some(value) = context.scope_mut().get_mut(name)
        {
            caught.complete_value(value);
        }

        if name.ends_with(COPY_SUFFIX) {
            // A closure has the variable itself if it also uses it in another way.
            if let Some(value) = context.scope().get(own).or(context.scope().get(name)) {
                check_unlocked(own, value)?;
                return Ok(Some(value.flatten_clone()));
            }
            return match values.find_value(own) {
                Some(value) => Ok(Some(value)),
                None => Err(EvalAltResult::ErrorVariableNotFound(own.to_owned(), Position::NONE).into()),
            };
        }

        if let Some(handle) = captured_handle(name, context.scope())? {
            return Ok(Some(handle));
        }
        if index > 0 || context.scope().contains(name) {
            return Ok(None);
        }
        if name == ETCD && values.is_redefined(&context) {
            return Err(to_engine_error(AmbiguousCluster.into(), &values.session, None));
        }
        Ok(values.find_value(name))
    });

    let values = Arc::clone(predefined);
    engine.on_def_var(move |runs, variable, context| {
        if runs && variable.name() == ETCD && variable.nesting_level() == 0 && context.call_level() == 0 {
            values.redefined_in.lock().push(context.source().unwrap_or_default().to_owned());
        }
        Ok(true)
    });
}

/// Returns a copy of a captured handle. Rhai locks a captured variable while one of its methods runs, so a closure
/// passed to that method could not use the handle.
fn captured_handle(name: &str, scope: &Scope<'_>) -> EngineResult<Option<Dynamic>> {
    let Some(value) = scope.get(name).filter(|value| value.is_shared()) else { return Ok(None) };

    check_unlocked(strip_suffix(name), value)?;
    let is_handle = value.is::<Cluster>() || value.is::<stream::Rows>();
    Ok(if is_handle { Some(value.flatten_clone()) } else { None })
}

/// Rhai panics if it is asked for the type of a locked value.
fn check_unlocked(name: &str, value: &Dynamic) -> EngineResult<()> {
    if value.is_shared() && value.is_locked() {
        return Err(EvalAltResult::ErrorDataRace(name.to_owned(), Position::NONE).into());
    }
    Ok(())
}

#[derive(Debug, thiserror::Error, ErrorInfo)]
#[error("the script defines its own `etcd`, but this function would use the default cluster")]
#[info(code = "ambiguous_cluster")]
#[help("pass the cluster as a parameter: fn f(etcd) {{ … }}")]
struct AmbiguousCluster;

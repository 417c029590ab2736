//! Finds mistakes in scripts without running them. `flow` follows the `types` of values through a script, starting from
//! the operation specs. A mistake is reported only if the known types make it certain.

mod arguments;
mod calls;
mod chains;
mod flow;
mod functions;
mod map_fields;
mod operators;
mod script;
mod traps;
mod types;
mod unread_verdicts;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcdsh_core::codes::ErrorCode;
use etcdsh_core::severity::Severity;
use etcdsh_core::text_file::read_text;
use rhai::{Engine, EvalAltResult, OptimizationLevel, Position};

use self::script::{ParsedScript, ScriptImport};
use crate::script::capabilities::MissingCapability;
use crate::script::engine::{Interpreter, strip_shebang};
use crate::script::parsing::parse_script;
use crate::script::report::suggest_copy;
use crate::script::resolver::{ScriptModuleResolver, missing_module_message};

/// A mistake in a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptFinding {
    /// Name of the script.
    pub source: String,
    /// Code of the mistake, which programs can rely on.
    pub code: &'static str,
    /// Description.
    pub problem: String,
    /// Suggested correction.
    pub help: Option<String>,
    /// Position in the script.
    pub pos: Position,
    /// Present if the mistake is a missing capability.
    pub missing: Option<MissingCapability>,
}

impl ScriptFinding {
    /// Returns a warning if the script may be right nevertheless, and otherwise an error.
    pub fn severity(&self) -> Severity {
        if traps::WARNING_CODES.contains(&self.code) { Severity::Warning } else { Severity::Error }
    }
}

/// Prepares an engine for [`lint_script`]. The optimizer would remove unreachable code together with its mistakes.
pub fn keep_all_code(engine: &mut Engine) {
    engine.set_optimization_level(OptimizationLevel::None);
}

/// Finds mistakes in a script and its imports. Nothing is run or connected.
pub fn lint_script(interpreter: &Interpreter, source: &str, text: &str) -> Vec<ScriptFinding> {
    let script = Some(source).filter(|source| interpreter.session.setup.dirs.cwd.join(source).is_file());
    let resolver =
        ScriptModuleResolver::for_script(&interpreter.session.setup, script, Arc::clone(&interpreter.sources));
    let mut loader = ScriptLoader {
        interpreter,
        resolver,
        modules: HashMap::new(),
        loading: Vec::new(),
        scripts: Vec::new(),
        findings: Vec::new(),
    };
    loader.load_script(source, text);

    let mut findings = loader.findings;
    findings.extend(flow::find_mistakes(interpreter, &loader.scripts));
    findings
        .sort_by_key(|found| (found.source != source, found.source.clone(), found.pos.line(), found.pos.position()));
    findings.dedup();

    // A warning on a line with an error is usually a consequence of it.
    let place = |finding: &ScriptFinding| (finding.source.clone(), finding.pos.line());
    let failed: Vec<_> = findings.iter().filter(|finding| finding.severity() == Severity::Error).map(place).collect();
    findings.retain(|finding| finding.severity() == Severity::Error || !failed.contains(&place(finding)));
    findings
}

/// Loads a script with its imports.
struct ScriptLoader<'a> {
    interpreter: &'a Interpreter,
    resolver: ScriptModuleResolver,
    /// Indices of imported modules by path; `None` if the module has a syntax error or could not be read.
    modules: HashMap<PathBuf, Option<usize>>,
    /// Modules being loaded, outermost first.
    loading: Vec<PathBuf>,
    scripts: Vec<ParsedScript>,
    findings: Vec<ScriptFinding>,
}

impl ScriptLoader<'_> {
    /// Loads a script after its imports, and returns its index.
    fn load_script(&mut self, source: &str, text: &str) -> Option<usize> {
        let text = strip_shebang(text);
        self.interpreter.sources.store_text(source, text);

        let (ast, tokens) = match parse_script(&self.interpreter.engine, text) {
            Ok(parsed) => parsed,
            Err(error) => {
                let help = self.interpreter.suggest_syntax(source, &error);
                self.add_finding(source, ErrorCode::SYNTAX, error.err_type().to_string(), help, error.position());
                return None;
            }
        };

        for (name, pos, method) in tokens.list_locked_receivers() {
            let problem = format!("the closure uses {name} while {method} is changing it");
            self.add_finding(source, ErrorCode::LOCKED_VARIABLE, problem, Some(suggest_copy(name)), pos);
        }

        let mut script = ParsedScript::from_ast(source, &ast, &tokens);
        for at in 0..script.imports.len() {
            let module = script.imports.get(at).and_then(|import| self.load_import(source, import));
            if let Some(import) = script.imports.get_mut(at) {
                import.module = module;
            }
        }

        self.scripts.push(script);
        Some(self.scripts.len() - 1)
    }

    fn load_import(&mut self, source: &str, import: &ScriptImport) -> Option<usize> {
        let path = import.path.as_deref()?;
        let (file, name) = match self.resolver.find_module(Some(source), path, import.pos) {
            Ok(found) => found,
            Err(error) => {
                let problem = match *error {
                    EvalAltResult::ErrorRuntime(problem, _) => problem.to_string(),
                    _ => missing_module_message(path),
                };
                self.add_finding(source, ErrorCode::CANNOT_IMPORT, problem, None, import.pos);
                return None;
            }
        };

        if let Some(known) = self.modules.get(&file) {
            return *known;
        }
        if self.loading.contains(&file) {
            // An import inside a function runs after loading, so it is not circular.
            if import.at_once {
                let problem = format!("cannot import {path:?}: the import is circular");
                self.add_finding(source, ErrorCode::CANNOT_IMPORT, problem, None, import.pos);
            }
            return None;
        }

        self.loading.push(file.clone());
        let module = self.load_script_file(source, import, &file, &name);
        self.loading.pop();
        self.modules.insert(file, module);
        module
    }

    fn load_script_file(&mut self, source: &str, import: &ScriptImport, file: &Path, name: &str) -> Option<usize> {
        match read_text(file) {
            Ok(text) => self.load_script(name, &text),
            Err(error) => {
                self.add_finding(
                    source,
                    ErrorCode::CANNOT_IMPORT,
                    format!("cannot import {name}: {error}"),
                    None,
                    import.pos,
                );
                None
            }
        }
    }

    fn add_finding(&mut self, source: &str, code: ErrorCode, problem: String, help: Option<String>, pos: Position) {
        self.findings.push(ScriptFinding {
            source: source.to_owned(),
            code: code.word,
            problem,
            help,
            pos,
            missing: None,
        });
    }
}

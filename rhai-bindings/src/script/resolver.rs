//! Module imports. A path is relative to the importing file and must stay inside the directory of the script.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use etcdsh_core::text_file::read_text;
use parking_lot::Mutex;
use rhai::{Engine, EvalAltResult, Module, ModuleResolver, Position, Scope, Shared};

use crate::script::engine::strip_shebang;
use crate::script::error::EngineResult;
use crate::script::parsing::compile_script;
use crate::script::session::SessionSetup;
use crate::script::source::SourceTexts;

/// Returns the error message for a missing module.
pub fn missing_module_message(path: &str) -> String {
    format!("cannot import {path:?}: there is no such file")
}

/// Finds and loads the modules of one script.
pub struct ScriptModuleResolver {
    /// Current directory of the caller. Source names are relative to it.
    cwd: PathBuf,
    /// Directory of the script, as given on the command line.
    directory: PathBuf,
    sources: Arc<SourceTexts>,
    state: Mutex<ModuleState>,
}

#[derive(Default)]
struct ModuleState {
    loaded: HashMap<PathBuf, Shared<Module>>,
    /// Modules being loaded, outermost first.
    loading: Vec<PathBuf>,
}

impl ScriptModuleResolver {
    /// Creates the resolver for the script of a session. Without a script, modules are in the current directory.
    pub fn new(setup: &SessionSetup, sources: Arc<SourceTexts>) -> Self {
        Self::for_script(setup, setup.script_path.as_deref(), sources)
    }

    /// Creates the resolver for a script.
    pub fn for_script(setup: &SessionSetup, script: Option<&str>, sources: Arc<SourceTexts>) -> Self {
        let directory = script.map(Path::new).and_then(Path::parent).unwrap_or(Path::new("")).to_owned();
        ScriptModuleResolver { cwd: setup.dirs.cwd.clone(), directory, sources, state: Mutex::default() }
    }

    /// Returns the canonical path of a module, and its name for messages.
    ///
    /// # Errors
    /// The file does not exist or is outside the script's directory.
    pub fn find_module(&self, source: Option<&str>, path: &str, pos: Position) -> EngineResult<(PathBuf, String)> {
        let fail = |problem: &str| {
            Box::new(EvalAltResult::ErrorRuntime(format!("cannot import {path:?}: {problem}").into(), pos))
        };

        let root = self.cwd.join(&self.directory).canonicalize().map_err(|error| fail(&error.to_string()))?;
        // For input typed in the shell, the source is not a file.
        let importer = source.map(|source| self.cwd.join(source)).filter(|importer| importer.is_file());
        let beside = importer.as_deref().and_then(Path::parent).unwrap_or(&root);

        let mut file = beside.join(path);
        if file.extension().is_none() {
            file.set_extension("rhai");
        }
        let file = file.canonicalize().map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => Box::new(EvalAltResult::ErrorModuleNotFound(path.to_owned(), pos)),
            _ => fail(&error.to_string()),
        })?;

        match file.strip_prefix(&root) {
            Ok(inside) => {
                let name = self.directory.join(inside).display().to_string();
                Ok((file, name))
            }
            Err(_) => Err(fail("the file is outside the script's directory")),
        }
    }

    fn load_module(&self, engine: &Engine, file: &Path, name: &str, pos: Position) -> EngineResult<Shared<Module>> {
        let inside = |error| Box::new(EvalAltResult::ErrorInModule(name.to_owned(), error, pos));
        let text = read_text(file).map_err(|error| inside(format!("cannot read the file: {error}").into()))?;
        let text = strip_shebang(&text);
        self.sources.store_text(name, text);

        let mut ast = compile_script(engine, text).map_err(|error| inside(Box::new(error.into())))?;
        ast.set_source(name);
        Ok(Module::eval_ast_as_new(Scope::new(), &ast, engine).map_err(inside)?.into())
    }
}

impl ModuleResolver for ScriptModuleResolver {
    fn resolve(
        &self,
        engine: &Engine,
        source: Option<&str>,
        path: &str,
        pos: Position,
    ) -> EngineResult<Shared<Module>> {
        let (file, name) = self.find_module(source, path, pos)?;
        {
            let mut state = self.state.lock();
            if let Some(module) = state.loaded.get(&file) {
                return Ok(Arc::clone(module));
            }
            if state.loading.contains(&file) {
                let problem = format!("cannot import {path:?}: the import is circular");
                return Err(Box::new(EvalAltResult::ErrorRuntime(problem.into(), pos)));
            }
            state.loading.push(file.clone());
        }

        // The lock is not held meanwhile, because the module may import others.
        let module = self.load_module(engine, &file, &name, pos);

        let mut state = self.state.lock();
        state.loading.pop();
        let module = module?;
        state.loaded.insert(file, Arc::clone(&module));
        Ok(module)
    }
}

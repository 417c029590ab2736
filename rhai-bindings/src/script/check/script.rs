//! Collects the declarations of a script from its syntax tree.

use std::collections::HashSet;

use rhai::{AST, ASTFlags, ASTNode, Expr, FnAccess, FnCallExpr, Position, Stmt};

use super::map_fields::ConstantFields;
use crate::script::parsing::ScriptTokens;

/// A compiled script and its declarations.
#[derive(Default)]
pub(super) struct ParsedScript {
    /// Name for messages.
    pub(super) source: String,
    /// The top-level statements.
    pub(super) statements: Vec<Stmt>,
    /// Functions and closures, sorted by name.
    pub(super) functions: Vec<ScriptFunction>,
    pub(super) imports: Vec<ScriptImport>,
    /// Exported variables: the name in other scripts, and that in this one.
    pub(super) exports: Vec<(String, String)>,
    /// Names of all variables, in any scope.
    pub(super) variables: HashSet<String>,
    /// Names of map fields that may hold a closure. They can be called like methods.
    pub(super) closure_fields: HashSet<String>,
    /// Names of variables and fields whose existence the script tests.
    pub(super) tested_names: HashSet<String>,
    /// True if a call gives a function access to the caller's variables.
    pub(super) shares_scope: bool,
    pub(super) constant_fields: ConstantFields,
}

/// A function or closure of a script.
pub(super) struct ScriptFunction {
    pub(super) name: String,
    /// Parameters. For a closure, they begin with the captured variables.
    pub(super) params: Vec<String>,
    /// True if importing scripts cannot call it.
    pub(super) is_private: bool,
    /// True for a method of one type, which other types do not have.
    pub(super) is_typed: bool,
    pub(super) body: Vec<Stmt>,
}

/// An imported module.
pub(super) struct ScriptImport {
    /// Path, if it is a string literal.
    pub(super) path: Option<String>,
    /// Name of the module in the script.
    pub(super) alias: String,
    pub(super) pos: Position,
    /// True for a top-level import, which runs while the script loads.
    pub(super) at_once: bool,
    /// Index of the imported script, if it was loaded.
    pub(super) module: Option<usize>,
}

impl ScriptFunction {
    pub(super) fn is_closure(&self) -> bool {
        self.name.starts_with("anon$")
    }
}

impl ParsedScript {
    /// Reads a syntax tree.
    pub(super) fn from_ast(source: &str, ast: &AST, tokens: &ScriptTokens) -> Self {
        let mut script = ParsedScript { source: source.to_owned(), ..ParsedScript::default() };
        for function in ast.iter_fn_def() {
            // Only a walk reaches the statements of a function.
            let mut module = rhai::Module::new();
            module.set_script_fn(function.clone());
            let function = ScriptFunction {
                name: function.name.to_string(),
                params: function.params.iter().map(ToString::to_string).collect(),
                is_private: function.access == FnAccess::Private,
                is_typed: function.this_type.is_some(),
                body: script.read_statements(&AST::new([], module), tokens, false),
            };

            if !function.is_closure() {
                script.variables.extend(function.params.iter().cloned());
            }
            script.functions.push(function);
        }
        script.functions.sort_by(|one, other| one.name.cmp(&other.name));

        script.statements = script.read_statements(&ast.clone_statements_only(), tokens, true);
        script
    }

    /// Records the declarations in a tree, and returns its outermost statements.
    fn read_statements(&mut self, ast: &AST, tokens: &ScriptTokens, is_top_level: bool) -> Vec<Stmt> {
        let mut statements = Vec::new();
        ast.walk(&mut |path: &[ASTNode<'_>]| {
            if let [ASTNode::Stmt(outermost)] = path {
                statements.push((*outermost).clone());
            }
            match path.last() {
                Some(ASTNode::Stmt(stmt)) => self.record_statement(stmt, path.len() == 1 && is_top_level),
                Some(ASTNode::Expr(expr)) => self.record_expression(expr, tokens),
                _ => {}
            }
            true
        });
        statements
    }

    fn record_expression(&mut self, expr: &Expr, tokens: &ScriptTokens) {
        match expr {
            Expr::Map(fields, _) => {
                // Only a computed field can hold a closure.
                self.closure_fields.extend(fields.0.iter().map(|(name, _)| name.name.to_string()));

                for (_, constant) in self.constant_fields.restore(expr, tokens).to_vec() {
                    constant.walk(&mut Vec::new(), &mut |path: &[ASTNode<'_>]| {
                        if let Some(ASTNode::Expr(part)) = path.last() {
                            self.record_expression(part, tokens);
                        }
                        true
                    });
                }
            }
            // The string may be used as a field name later.
            Expr::StringConstant(text, _) => {
                self.closure_fields.insert(text.to_string());
            }
            Expr::FnCall(call, _) | Expr::MethodCall(call, _) => self.record_call(call),
            _ => {}
        }
    }

    fn record_call(&mut self, call: &FnCallExpr) {
        self.shares_scope |= call.capture_parent_scope;
        if let ("is_def_var" | "contains", [.., Expr::StringConstant(name, _)]) =
            (call.name.as_str(), call.args.as_slice())
        {
            self.tested_names.insert(name.to_string());
        }
    }

    fn record_statement(&mut self, stmt: &Stmt, at_once: bool) {
        match stmt {
            Stmt::Var(var, flags, _) => {
                let name = var.0.name.to_string();
                if flags.intersects(ASTFlags::EXPORTED) {
                    self.exports.push((name.clone(), name.clone()));
                }
                self.variables.insert(name);
            }
            Stmt::For(parts, _) => {
                self.variables.insert(parts.0.name.to_string());
            }
            Stmt::Assignment(parts) => self.record_field(&parts.1.lhs),
            Stmt::FnCall(call, _) => self.record_call(call),
            Stmt::Export(names, _) => {
                let shown = if names.1.name.is_empty() { &names.0.name } else { &names.1.name };
                self.exports.push((shown.to_string(), names.0.name.to_string()));
            }
            Stmt::Import(import, pos) => {
                let path = match &import.0 {
                    Expr::StringConstant(path, _) => Some(path.to_string()),
                    _ => None,
                };
                let pos = if import.0.position().is_none() { *pos } else { import.0.position() };
                self.imports.push(ScriptImport { path, alias: import.1.name.to_string(), pos, at_once, module: None });
            }
            _ => {}
        }
    }

    /// Records the field of an assignment.
    fn record_field(&mut self, lhs: &Expr) {
        match lhs {
            Expr::Dot(pair, ..) | Expr::Index(pair, ..) => self.record_field(&pair.rhs),
            Expr::Property(property, _) => {
                self.closure_fields.insert(property.2.to_string());
            }
            _ => {}
        }
    }

    /// Returns the functions with this name.
    pub(super) fn find_functions(&self, name: &str) -> impl Iterator<Item = &ScriptFunction> {
        let first = self.functions.partition_point(|function| function.name.as_str() < name);
        self.functions.iter().skip(first).take_while(move |function| function.name == name)
    }

    /// Returns the declaration of a top-level variable, as other scopes see it.
    pub(super) fn find_global(&self, name: &str) -> Option<&Stmt> {
        self.statements.iter().rfind(|stmt| matches!(stmt, Stmt::Var(var, ..) if var.0.name == name))
    }
}

//! Compiles a script, and works around three traps of Rhai. A first pass lists the tokens. If a variable needs help, a
//! second pass renames it there, which keeps all positions, and [`crate::script::predefined`] acts on the suffix of the
//! name.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use rhai::{AST, Engine, LexError, ParseError, Position, Token};

/// The suffix of a variable that is read as a copy.
pub(super) const COPY_SUFFIX: &str = "$copy";
/// The suffix of the variable of a `catch`.
pub(super) const CAUGHT_SUFFIX: &str = "$caught";

/// The methods that call a closure, and leave their receiver as it is.
const READING_METHODS: &str =
    "all filter find find_map group_by index_of map max min order order_by reduce reduce_rev some sum zip";
/// Those that change it.
const CHANGING_METHODS: &str = "dedup drain for_each retain sort sort_by";

type Tokens = Vec<(Token, Position)>;

/// One compilation of a script.
struct ParsePass {
    /// The tokens so far.
    tokens: Tokens,
    /// The suffixes to add to variables, by the numbers of their tokens.
    suffixes: BTreeMap<usize, &'static str>,
}

thread_local! {
    /// The running pass. The engine has one token callback for all compilations, which finds its state here.
    static PASS: RefCell<Option<ParsePass>> = const { RefCell::new(None) };
}

/// Lets the passes see the tokens. It also refuses an integer that is too large: Rhai would read it as a float, and a
/// rounded ID could name another member.
#[expect(deprecated, reason = "rhai marks this function as unstable, and the version is pinned")]
pub(super) fn watch_tokens(engine: &mut Engine) {
    engine.on_parse_token(|token, position, _| {
        let suffix = PASS.with_borrow_mut(|pass| {
            let ParsePass { tokens, suffixes } = pass.as_mut()?;
            tokens.push((token.clone(), position));
            suffixes.get(&(tokens.len() - 1)).copied()
        });

        match (&token, suffix) {
            (Token::Identifier(name), Some(suffix)) => Token::Identifier(Box::new(format!("{name}{suffix}").into())),
            (Token::FloatConstant(number), _) if number.1.chars().all(|c| c.is_ascii_digit() || c == '-') => {
                let problem = format!(
                    "{} does not fit in an integer; write IDs as strings, and floats with a decimal point",
                    number.1
                );
                Token::LexError(LexError::Runtime(problem).into())
            }
            _ => token,
        }
    });
}

fn run_pass(
    engine: &Engine,
    text: &str,
    suffixes: BTreeMap<usize, &'static str>,
) -> Result<(AST, ScriptTokens), ParseError> {
    PASS.set(Some(ParsePass { tokens: Vec::new(), suffixes }));
    let ast = engine.compile(text);
    let tokens = PASS.take().map(|pass| pass.tokens).unwrap_or_default();
    Ok((ast?, ScriptTokens::new(tokens)))
}

/// Parses a script as it is written.
pub(super) fn parse_script(engine: &Engine, text: &str) -> Result<(AST, ScriptTokens), ParseError> {
    run_pass(engine, text, BTreeMap::new())
}

/// Compiles a script to run it.
pub(super) fn compile_script(engine: &Engine, text: &str) -> Result<AST, ParseError> {
    let (ast, tokens) = parse_script(engine, text)?;

    let mut suffixes = BTreeMap::new();
    for (at, _) in tokens.list_captured_receivers(READING_METHODS) {
        suffixes.insert(at, COPY_SUFFIX);
    }
    for at in tokens.list_deferred_loop_variables() {
        suffixes.insert(at, COPY_SUFFIX);
    }
    for at in tokens.list_caught() {
        suffixes.insert(at, CAUGHT_SUFFIX);
    }
    if suffixes.is_empty() {
        return Ok(ast);
    }

    let (renamed, _) = run_pass(engine, text, suffixes)?;
    Ok(renamed)
}

/// Returns the name of a variable as the script has it.
pub(super) fn strip_suffix(name: &str) -> &str {
    name.strip_suffix(COPY_SUFFIX).or(name.strip_suffix(CAUGHT_SUFFIX)).unwrap_or(name)
}

/// The tokens of a script without syntax errors.
#[derive(Default)]
pub(super) struct ScriptTokens {
    tokens: Tokens,
    /// For each opening bracket, the number of the one that closes it.
    ends: BTreeMap<usize, usize>,
}

impl ScriptTokens {
    fn new(tokens: Tokens) -> Self {
        let mut open = Vec::new();
        let mut ends = BTreeMap::new();
        for (at, (token, _)) in tokens.iter().enumerate() {
            match token {
                Token::LeftParen | Token::LeftBracket | Token::QuestionBracket | Token::LeftBrace | Token::MapStart => {
                    open.push(at)
                }
                Token::RightParen | Token::RightBracket | Token::RightBrace => {
                    if let Some(start) = open.pop() {
                        ends.insert(start, at);
                    }
                }
                _ => {}
            }
        }

        ScriptTokens { tokens, ends }
    }

    fn get(&self, at: usize) -> &Token {
        self.tokens.get(at).map_or(&Token::EOF, |(token, _)| token)
    }

    fn find_name(&self, at: usize) -> Option<&str> {
        if let Token::Identifier(name) = self.get(at) { Some(name) } else { None }
    }

    /// Returns the name of a variable, as opposed to a field, a function or a module.
    fn find_variable(&self, at: usize) -> Option<&str> {
        let is_other =
            matches!(self.get(at.wrapping_sub(1)), Token::Period | Token::Elvis | Token::DoubleColon | Token::Fn)
                || matches!(
                    self.get(at + 1),
                    Token::Colon | Token::DoubleColon | Token::LeftParen | Token::Unit | Token::Bang
                );
        if is_other { None } else { self.find_name(at) }
    }

    /// Returns the tokens between an opening bracket and its end.
    fn find_inside(&self, at: usize) -> Range<usize> {
        at + 1..self.ends.get(&at).copied().unwrap_or(at)
    }

    /// Lists the first token of each item in the brackets that open at a position.
    fn list_items(&self, bracket: Position) -> Vec<usize> {
        let inside = self.find_inside(self.tokens.partition_point(|(_, pos)| *pos < bracket));

        let mut items = vec![inside.start];
        let mut at = inside.start;
        while at < inside.end {
            if *self.get(at) == Token::Comma {
                items.push(at + 1);
            }
            at = self.ends.get(&at).unwrap_or(&at) + 1;
        }
        items
    }

    fn find_position(&self, at: usize) -> Option<Position> {
        Some(self.tokens.get(at)?.1)
    }

    /// Returns the positions of the items of the array literal at a position.
    pub(super) fn find_items(&self, array: Position) -> Vec<Position> {
        self.list_items(array).into_iter().filter_map(|at| self.find_position(at)).collect()
    }

    /// Returns the positions of the name and the value of each field of the map literal at a position.
    pub(super) fn find_fields(&self, map: Position) -> BTreeMap<&str, [Position; 2]> {
        let find_field = |at| match (self.get(at), self.get(at + 1)) {
            (Token::Identifier(name) | Token::StringConstant(name), Token::Colon) => {
                Some((name.as_str(), [self.find_position(at)?, self.find_position(at + 2)?]))
            }
            _ => None,
        };
        self.list_items(map).into_iter().filter_map(find_field).collect()
    }

    fn list_uses(&self, name: &str, within: Range<usize>) -> Vec<usize> {
        within.filter(|at| self.find_variable(*at) == Some(name)).collect()
    }

    /// Finds the variables in whose chain of calls one of some methods gets a closure that uses the variable too, each
    /// with that method. Rhai locks the variable for the whole chain.
    fn list_captured_receivers(&self, methods: &str) -> Vec<(usize, &str)> {
        (0..self.tokens.len()).filter_map(|at| Some((at, self.find_capturing_method(at, methods)?))).collect()
    }

    /// Follows the chain that begins at the token `root`, up to such a method.
    fn find_capturing_method(&self, root: usize, methods: &str) -> Option<&str> {
        let name = self.find_variable(root)?;
        let mut at = root + 1;

        loop {
            at = match self.get(at) {
                Token::Period | Token::Elvis => at + 2,
                Token::Unit => at + 1,
                Token::LeftParen | Token::LeftBracket | Token::QuestionBracket => {
                    let inside = self.find_inside(at);
                    if let Some(method) = self.find_name(at - 1)
                        && methods.split(' ').any(|known| known == method)
                        && self.is_captured(name, inside.clone())
                    {
                        return Some(method);
                    }
                    inside.end + 1
                }
                _ => return None,
            };
        }
    }

    /// Reports whether the arguments of a call use a variable after the `|` or `||` that begins a closure.
    fn is_captured(&self, name: &str, arguments: Range<usize>) -> bool {
        let closure = arguments.clone().find(|at| matches!(self.get(*at), Token::Pipe | Token::Or));
        closure.is_some_and(|start| !self.list_uses(name, start..arguments.end).is_empty())
    }

    /// Lists the variables that a method changes while its closure uses them, each with its position and that method.
    pub(super) fn list_locked_receivers(&self) -> Vec<(&str, Position, &str)> {
        let describe = |(at, method)| Some((self.find_name(at)?, self.find_position(at)?, method));
        self.list_captured_receivers(CHANGING_METHODS).into_iter().filter_map(describe).collect()
    }

    /// Finds the variable that a method has locked for its closure, which Rhai's error does not name.
    pub(super) fn find_locked(&self, method: &str) -> Option<(&str, Position)> {
        let certain = self.list_locked_receivers().into_iter().find(|(.., known)| *known == method);
        if let Some((name, position, _)) = certain {
            return Some((name, position));
        }

        // Otherwise, guess the first variable on which the method is called.
        let calls = |at: &usize| *self.get(at + 1) == Token::Period && self.find_name(at + 2) == Some(method);
        (0..self.tokens.len()).filter(calls).find_map(|at| Some((self.find_variable(at)?, self.find_position(at)?)))
    }

    /// Finds the variables of loops in the closures of `defer`. Rhai has one variable for all rounds, so they would see
    /// its last value.
    fn list_deferred_loop_variables(&self) -> Vec<usize> {
        let mut found = Vec::new();
        for call in (0..self.tokens.len()).filter(|at| self.find_name(*at) == Some("defer")) {
            for name in self.list_loop_variables_around(call) {
                // A variable that the closure declares or changes cannot be a copy.
                let uses = self.list_uses(name, self.find_inside(call + 1));
                if !uses.iter().any(|at| self.is_written(*at)) {
                    found.extend(uses);
                }
            }
        }
        found
    }

    /// Lists the variables of the `for` loops whose bodies contain a call.
    fn list_loop_variables_around(&self, call: usize) -> Vec<&str> {
        let mut names = Vec::new();
        for start in (0..call).filter(|at| *self.get(*at) == Token::For) {
            let head = (start..call).take_while(|at| *self.get(*at) != Token::In);

            // The body of the loop begins at the first brace outside other brackets.
            let mut body = head.clone().last().unwrap_or(start);
            while body < call && *self.get(body) != Token::LeftBrace {
                body = self.ends.get(&body).unwrap_or(&body) + 1;
            }

            if self.find_inside(body).contains(&call) {
                names.extend(head.filter_map(|at| self.find_name(at)));
            }
        }
        names
    }

    /// Reports whether the variable at a token is declared or assigned there.
    fn is_written(&self, at: usize) -> bool {
        let is_declared = matches!(self.get(at - 1), Token::Let | Token::Const | Token::For | Token::Pipe);
        let next = self.get(at + 1);
        is_declared || *next == Token::Equals || next.get_base_op_from_assignment().is_some()
    }

    /// Finds the variable of each `catch`, and its uses. A thrown map stays as it is in a script that never asks for
    /// those fields.
    fn list_caught(&self) -> Vec<usize> {
        let may_ask = |at: usize| {
            *self.get(at) == Token::Import || matches!(self.find_name(at), Some("message" | "code" | "hint"))
        };
        if !(0..self.tokens.len()).any(may_ask) {
            return Vec::new();
        }

        let mut uses = Vec::new();
        for at in 0..self.tokens.len() {
            // The tokens are `catch`, `(`, the name, `)` and `{`.
            if *self.get(at) == Token::Catch
                && *self.get(at + 1) == Token::LeftParen
                && let Some(name) = self.find_name(at + 2)
            {
                let body = self.find_inside(at + 4);
                uses.extend(self.list_uses(name, at..body.end));
            }
        }
        uses
    }
}

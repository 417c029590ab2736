//! `#[derive(ErrorInfo)]`: the code and the remedy of an error, declared beside the text that thiserror takes.
//!
//! This crate is internal to etcdsh: its Rust API may change in any version.

use std::collections::BTreeMap;

use proc_macro2::{Group, TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote};
use syn::parse::ParseStream;
use syn::{Attribute, Data, DeriveInput, Expr, Fields, Ident, LitStr, Token};

/// Implements the trait `ErrorInfo`.
///
/// ```text
/// #[derive(Debug, thiserror::Error, ErrorInfo)]
/// #[error("there is no user named {name:?}")]
/// #[info(code = "user_not_found", argument = "name", sent = SendState::Never)]
/// #[help(if let Some(near) = suggestion, "did you mean {near}?")]
/// #[help("`user add {}` adds it", quote_argument(name))]
/// struct UserNotFound { name: String, suggestion: Option<String> }
/// ```
///
/// `#[info]` takes `code`, and optionally `argument`, `sent`, `retryable`, `member`, `endpoint`, `outcome` and
/// `report`. Each is an expression of the type that its method returns, with or without `Some`. `retryable` alone is
/// true; `member` or `endpoint` alone is the field of that name. `sent` needs the import of `SendState`, and `report`
/// that of `Value`.
///
/// Each string in `code` must be declared in `etcdsh_base::codes`, or the error does not compile.
///
/// `#[help]` takes the arguments of `format!`, or an expression. Of several, the first one whose condition holds is
/// used.
///
/// Expressions see `self`, and the fields by reference; those of a tuple are `_0`, `_1`. The `#[info]` of an enum is
/// the default of its variants. Its `#[help]` is for the variants without a code of their own. A struct with a literal
/// code gets the constant `CODE`.
#[proc_macro_derive(ErrorInfo, attributes(info, help))]
pub fn derive_error_info(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    syn::parse(input).and_then(|input| implement_trait(&input)).unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Returns each key of `#[info]`, with the name and the result type of its method.
fn list_methods() -> [(&'static str, &'static str, TokenStream); 8] {
    [
        ("code", "code", quote!(&'static str)),
        ("argument", "argument_name", quote!(Option<&str>)),
        ("sent", "send_state", quote!(Option<SendState>)),
        ("retryable", "is_retryable", quote!(bool)),
        ("member", "member", quote!(Option<String>)),
        ("endpoint", "endpoint", quote!(Option<String>)),
        ("outcome", "outcome_text", quote!(Option<String>)),
        ("report", "partial_report", quote!(Option<Value>)),
    ]
}

/// The attributes of a type or a variant.
#[derive(Default)]
struct Declaration {
    values: BTreeMap<String, TokenStream>,
    /// Each remedy, with its condition.
    remedies: Vec<(Option<Expr>, TokenStream)>,
}

impl Declaration {
    fn parse(attributes: &[Attribute]) -> syn::Result<Self> {
        let mut declaration = Declaration::default();
        for attribute in attributes {
            if attribute.path().is_ident("info") {
                attribute.parse_args_with(|input: ParseStream| declaration.parse_values(input))?;
            } else if attribute.path().is_ident("help") {
                attribute.parse_args_with(|input: ParseStream| declaration.parse_remedy(input))?;
            }
        }
        Ok(declaration)
    }

    fn parse_values(&mut self, input: ParseStream) -> syn::Result<()> {
        while !input.is_empty() {
            let key: Ident = input.parse()?;
            let value = match input.parse::<Option<Token![=]>>()? {
                Some(_) => input.parse::<Expr>().map(|value| quote!(#value))?,
                None if key == "retryable" => quote!(true),
                None => quote!(#key.to_string()),
            };

            let is_known = list_methods().iter().any(|(known, ..)| key == known);
            if !is_known || self.values.insert(key.to_string(), value).is_some() {
                return Err(syn::Error::new(key.span(), "unknown or duplicate key"));
            }
            input.parse::<Option<Token![,]>>()?;
        }
        Ok(())
    }

    fn parse_remedy(&mut self, input: ParseStream) -> syn::Result<()> {
        if self.remedies.last().is_some_and(|(condition, _)| condition.is_none()) {
            return Err(input.error("this help is never used, because the one before it has no condition"));
        }

        let mut condition = None;
        if input.parse::<Option<Token![if]>>()?.is_some() {
            condition = Some(input.parse()?);
            input.parse::<Token![,]>()?;
        }

        let is_template = input.peek(LitStr);
        let text: TokenStream = input.parse()?;
        self.remedies.push((condition, if is_template { quote!(format!(#text)) } else { text }));
        Ok(())
    }

    fn inherit_from(&mut self, defaults: &Declaration) {
        if !self.values.contains_key("code") {
            self.remedies.extend(defaults.remedies.iter().cloned());
        }
        for (key, value) in &defaults.values {
            self.values.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }

    fn choose_remedy(&self) -> TokenStream {
        self.remedies.iter().rev().fold(quote!(None), |otherwise, (condition, text)| match condition {
            Some(condition) => quote!(if #condition { (#text).into() } else { #otherwise }),
            None => quote!((#text).into()),
        })
    }
}

/// Replaces each string in an expression by the constant of that code.
fn resolve_codes(expression: TokenStream) -> TokenStream {
    expression.into_iter().map(resolve_code).collect()
}

fn resolve_code(token: TokenTree) -> TokenStream {
    if let TokenTree::Group(group) = &token {
        return Group::new(group.delimiter(), resolve_codes(group.stream())).into_token_stream();
    }
    let Ok(word) = syn::parse2::<LitStr>(token.to_token_stream()) else { return token.into() };

    let constant = Ident::new(&word.value().to_uppercase(), word.span());
    quote!(::etcdsh_base::codes::#constant)
}

/// Returns a pattern that binds all fields.
fn bind_fields(path: &TokenStream, fields: &Fields) -> TokenStream {
    let bindings = fields.iter().enumerate().map(|(index, field)| match &field.ident {
        Some(name) => quote!(#name),
        None => {
            let name = format_ident!("_{index}");
            let index = syn::Index::from(index);
            quote!(#index: #name)
        }
    });
    quote!(#path { #(#bindings),* })
}

/// Returns the pattern and the declaration of a struct, or of each variant of an enum.
fn list_cases(input: &DeriveInput) -> syn::Result<Vec<(TokenStream, Declaration)>> {
    let defaults = Declaration::parse(&input.attrs)?;
    let parts: Vec<(&Ident, TokenStream, &[Attribute])> = match &input.data {
        Data::Struct(data) => vec![(&input.ident, bind_fields(&quote!(Self), &data.fields), &[])],
        Data::Enum(data) => Vec::from_iter(data.variants.iter().map(|variant| {
            let name = &variant.ident;
            (name, bind_fields(&quote!(Self::#name), &variant.fields), variant.attrs.as_slice())
        })),
        Data::Union(_) => return Err(syn::Error::new(input.ident.span(), "an error must be a struct or an enum")),
    };

    let mut cases = Vec::new();
    for (name, pattern, attributes) in parts {
        let mut declaration = Declaration::parse(attributes)?;
        declaration.inherit_from(&defaults);
        if !declaration.values.contains_key("code") {
            return Err(syn::Error::new(name.span(), "this error has no code; add `#[info(code = \"…\")]`"));
        }
        cases.push((pattern, declaration));
    }
    Ok(cases)
}

fn implement_trait(input: &DeriveInput) -> syn::Result<TokenStream> {
    let name = &input.ident;
    let cases = list_cases(input)?;
    let patterns: Vec<_> = cases.iter().map(|(pattern, _)| pattern).collect();

    let mut methods = Vec::new();
    for (key, method, result) in list_methods() {
        if cases.iter().any(|(_, case)| case.values.contains_key(key)) {
            let method = format_ident!("{method}");
            let values = cases.iter().map(|(_, case)| match case.values.get(key) {
                Some(value) if key == "code" => resolve_codes(value.clone()),
                Some(value) => quote!((#value).into()),
                None => quote!(Default::default()),
            });
            methods.push(quote!(fn #method(&self) -> #result { match self { #(#patterns => #values,)* } }));
        }
    }
    let remedies = cases.iter().map(|(_, case)| case.choose_remedy());

    let code = cases.first().and_then(|(_, case)| syn::parse2::<LitStr>(case.values.get("code")?.clone()).ok());
    let mut constant = TokenStream::new();
    if let Some(code) = code
        && matches!(input.data, Data::Struct(_))
    {
        let visibility = &input.vis;
        constant = quote! {
            #[allow(dead_code, reason = "few codes are compared")]
            impl #name { #visibility const CODE: &'static str = #code; }
        };
    }

    Ok(quote! {
        #constant
        #[automatically_derived]
        #[allow(unused_variables, clippy::useless_conversion, reason = "each method binds all fields and converts all values")]
        impl ErrorInfo for #name {
            #(#methods)*
            fn help(&self) -> Option<String> { match self { #(#patterns => #remedies,)* } }
        }
    })
}

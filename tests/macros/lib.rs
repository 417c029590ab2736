//! Replaces `#[test]` in the integration tests, because Rust's test harness cannot skip a test that has started.

use proc_macro::TokenStream;

/// Declares a test that ends without a failure if a fixture calls `etcdsh_tests::skip`.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut function: syn::ItemFn = syn::parse_macro_input!(item);

    // The function keeps its own braces, because lints pass over a block that a macro has made.
    let body = std::mem::take(&mut function.block.stmts);
    function.block.stmts.push(syn::parse_quote! { ::etcdsh_tests::unless_skipped(|| { #(#body)* }); });

    quote::quote! { #[::core::prelude::v1::test] #function }.into()
}

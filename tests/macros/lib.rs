//! Replaces `#[test]` in the integration tests, because Rust's test harness cannot skip a test that has started.

use proc_macro::TokenStream;

/// Declares a test that ends without a failure if a fixture calls `etcdsh_tests::skip`.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let syn::ItemFn { attrs, vis, sig, block } = syn::parse_macro_input!(item);
    let test = quote::quote! {
        #[::core::prelude::v1::test]
        #(#attrs)*
        #vis #sig {
            ::etcdsh_tests::unless_skipped(|| #block);
        }
    };
    test.into()
}

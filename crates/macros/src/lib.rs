//! The attribute with which gRPC services have `async` methods. Use it as `fleet_proto::service`.
//!
//! `async_trait` does the same job, but gives each method lifetime bounds of its own. The compiler
//! then proves `Send` for the whole service again in each method, which takes longer than
//! generating the code. Without bounds, all methods share one proof.
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use quote::{ToTokens, quote};
use syn::{Block, ImplItem, Item, ReturnType, Signature, TraitItem, Type, parse_quote};

/// Lets each `async` method of a trait or of its implementation return a boxed future.
///
/// The future may borrow only from `self`, so all other arguments must be owned values.
#[proc_macro_attribute]
pub fn service(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut item: Item = syn::parse_macro_input!(item);
    match &mut item {
        Item::Trait(definition) => {
            for member in &mut definition.items {
                if let TraitItem::Fn(method) = member {
                    box_future(&mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for member in &mut implementation.items {
                if let ImplItem::Fn(method) = member {
                    box_future(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        _ => return quote!(compile_error!("put this attribute on a trait or an impl");).into(),
    }
    item.into_token_stream().into()
}

fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    signature.output = parse_quote!(
        -> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> + Send + '_>>
    );
    if let Some(body) = body {
        // An async block cannot state its type. The first `return` does, so that `?` and coercions
        // work in the body.
        let boxed = quote!(Box::pin(async move {
            if let Some(never) = None::<#output> {
                return never;
            }
            #body
        }));
        body.stmts = vec![syn::Stmt::Expr(syn::Expr::Verbatim(boxed), None)];
    }
}

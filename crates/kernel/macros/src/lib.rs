//! The attribute with which gRPC services have `async` methods. Use it as `fleet_proto::service`.
//!
//! `async_trait` does the same job, but gives each method lifetime bounds of its own. The compiler
//! then proves `Send` for the whole service again in each method, which takes longer than
//! generating the code. Without bounds, all methods share one proof.
#![forbid(unsafe_code)]

mod handler;

use proc_macro::TokenStream;
use quote::{ToTokens, quote};
use syn::{Block, Expr, ImplItem, Item, ReturnType, Signature, Stmt, TraitItem, Type, parse_quote};

/// Lets each `async` method of a trait or of its implementation return a boxed future.
///
/// The future may borrow only from `self`, so all other arguments must be owned values.
///
/// In an implementation, a handler states only what it uses:
///
/// ```text
/// async fn get_task(&self, caller: Caller, request: GetTaskRequest) -> Result<Task, Status>
/// ```
///
/// - The last parameter is the message. Each parameter before the message comes from the function
///   `of` of its type, as in `Caller::of(&request)?`.
/// - A handler that needs the metadata or the peer takes `Request<Message>` as its only parameter.
/// - A handler that passes on the response of another node returns `Result<Response<_>, Status>`,
///   or an alias of that type.
///
/// The attribute cannot see a `return` inside a macro such as `select!`, so a message that is
/// returned there does not compile.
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
                    handler::wrap_response(method);
                    handler::unwrap_request(method);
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
        replace_body(body, boxed);
    }
}

/// Replaces the statements of a body, without the cost of parsing them again.
fn replace_body(body: &mut Block, statements: impl ToTokens) {
    body.stmts = vec![Stmt::Expr(Expr::Verbatim(statements.into_token_stream()), None)];
}

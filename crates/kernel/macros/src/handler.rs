//! Gives a handler the signature that tonic expects.
//!
//! The wrapping becomes plain statements in the handler's own body. A further future or closure
//! around each of the many handlers would slow the build down.

use quote::{ToTokens, quote};
use syn::{
    Block, Expr, FnArg, GenericArgument, ImplItemFn, Item, PatType, PathArguments, ReturnType,
    Type, parse_quote,
    visit_mut::{self, VisitMut},
};

use crate::replace_body;

/// Returns `T` if `outer` is written like `name<T>` or `name<T, E>`.
fn inside<'a>(name: &str, outer: &'a Type) -> Option<&'a Type> {
    let Type::Path(outer) = outer else { return None };
    let last = outer.path.segments.last().filter(|it| it.ident == name)?;
    let PathArguments::AngleBracketed(arguments) = &last.arguments else { return None };
    let GenericArgument::Type(inner) = arguments.args.first()? else { return None };
    Some(inner)
}

/// Replaces the handler's parameters by one `Request`, from which its body then takes them.
pub(crate) fn unwrap_request(handler: &mut ImplItemFn) {
    let typed = |input: &FnArg| match input {
        FnArg::Typed(parameter) => Some(parameter.clone()),
        FnArg::Receiver(_) => None,
    };
    let parameters: Vec<PatType> = handler.sig.inputs.iter().filter_map(typed).collect();
    let Some((message, others)) = parameters.split_last() else { return };
    let message_type: &Type = &message.ty;
    if inside("Request", message_type).is_some() {
        return;
    }
    let other_types = others.iter().map(|it| &it.ty);
    let body: &Block = &handler.block;
    let unwrapped = quote! {
        #(let #others = <#other_types>::of(&whole_request)?;)*
        let #message = whole_request.into_inner();
        #body
    };
    replace_body(&mut handler.block, unwrapped);
    handler.sig.inputs = parse_quote!(&self, whole_request: ::tonic::Request<#message_type>);
}

/// Puts the message that the handler returns into a `Response`.
pub(crate) fn wrap_response(handler: &mut ImplItemFn) {
    let ReturnType::Type(_, stated) = handler.sig.output.clone() else { return };
    let Some(message_type) = inside("Result", &stated) else { return };
    if inside("Response", message_type).is_some() {
        return;
    }
    let mut results = Results { stated: &stated };
    results.visit_block_mut(&mut handler.block);
    let wrapped: Expr = results.wrap(&handler.block);
    replace_body(&mut handler.block, wrapped);
    handler.sig.output = parse_quote!(-> Result<::tonic::Response<#message_type>, ::tonic::Status>);
}

/// Wraps the result in each `return` of a handler.
struct Results<'a> {
    /// The handler's return type, as its author has written it.
    stated: &'a Type,
}

impl Results<'_> {
    fn wrap(&self, result: &impl ToTokens) -> Expr {
        let stated: &Type = self.stated;
        Expr::Verbatim(quote!({
            let result: #stated = #result;
            match result {
                Ok(message) => Ok(::tonic::Response::new(message)),
                Err(status) => Err(status),
            }
        }))
    }
}

/// Skips closures, async blocks and inner functions, because their `return` leaves no handler.
impl VisitMut for Results<'_> {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        if matches!(expression, Expr::Closure(_) | Expr::Async(_)) {
            return;
        }
        visit_mut::visit_expr_mut(self, expression);
        if let Expr::Return(exit) = expression
            && let Some(result) = &mut exit.expr
        {
            **result = self.wrap(&**result);
        }
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

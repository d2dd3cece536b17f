//! Declares an enum of refusals, so that everything about a refusal stands at its variant.

/// Declares an enum with the methods `kind`, `reason`, `subject` and `message`.
///
/// Each variant has these attributes, in this order:
/// - `code`: its [`Kind`](super::Kind), and its stable reason
/// - `subject`, if it has one: the name or the value that it is about
/// - `message`: the arguments of `format!`
///
/// The attributes can use the variant's fields. For that, the fields of a tuple have names, too.
/// `for (name: Type)` after the enum's name gives all messages a further argument.
macro_rules! refusals {
    (@subject) => { alloc::string::String::new() };
    (@subject $subject:expr) => { alloc::string::ToString::to_string(&$subject) };
    (
        $(#[$enum_doc:meta])+
        pub enum $name:ident $(for ($argument:ident: $argument_type:ty))? {$(
            $(#[doc = $doc:literal])+
            #[code($kind:expr, $reason:expr)]
            $(#[subject($subject:expr)])?
            #[message($($message:tt)+)]
            $variant:ident
                $(($($item:ident: $item_type:ty),+))?
                $({$($(#[$field_doc:meta])+ $field:ident: $field_type:ty,)+})?,
        )+}
    ) => {
        $(#[$enum_doc])+
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name {$(
            $(#[doc = $doc])+
            $variant $(($($item_type),+))? $({$($(#[$field_doc])+ $field: $field_type,)+})?,
        )+}

        #[allow(unused_variables, reason = "each attribute uses only some fields")]
        impl $name {
            /// Returns the class of the refusal.
            pub fn kind(&self) -> $crate::rejection::Kind {
                use $crate::rejection::Kind::*;
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => $kind,)+
                }
            }

            /// Returns a stable code for programs, in capitals. A released code never changes.
            pub fn reason(&self) -> &'static str {
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => $reason,)+
                }
            }

            /// Returns the name or the value that the refusal is about, or an empty text.
            pub fn subject(&self) -> alloc::string::String {
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => {
                        refusals!(@subject $($subject)?)
                    })+
                }
            }

            /// Returns the message for people, which names the way out.
            pub fn message(&self $(, $argument: $argument_type)?) -> alloc::string::String {
                match self {
                    $(Self::$variant $(($($item),+))? $({$($field),+})? => {
                        alloc::format!($($message)+)
                    })+
                }
            }
        }
    };
}

pub(super) use refusals;

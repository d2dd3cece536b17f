//! The trait that converts a value by its type, and the macros that implement the trait.
//!
//! A field that holds a message can be absent on the disk. If the plain field is no `Option`, its
//! type says what the absence means, with `required!`, `optional!` or `omitted_if_default!`.

use super::Result;

/// A plain value that is stored as a `W`. A type can have several stored forms.
pub(super) trait Stored<W>: Sized {
    /// Returns the stored form.
    fn put(&self) -> W;

    /// Reads the stored form, and fails if it holds an impossible value.
    fn get(stored: W) -> Result<Self>;
}

/// Reads a stored form as the type that the caller expects.
pub(super) fn get<T: Stored<W>, W>(stored: W) -> Result<T> {
    T::get(stored)
}

/// Fills a field of a message that the plain struct lacks.
pub(super) fn put_default<W: Default>() -> W {
    W::default()
}

/// Skips a field of a message that the plain struct lacks.
pub(super) fn ignore<W>(_stored: W) -> Result<()> {
    Ok(())
}

/// Pairs the fields of a struct with the fields of its stored message.
///
/// The list must name every field of both sides, or it does not compile. Each field is converted
/// by its two types. The last form below is for all other cases, and follows the simple fields.
///
/// | entry | meaning |
/// |---|---|
/// | `node` | Both sides use this name. |
/// | `created => created_ms` | The message uses another name. |
/// | `ports as "block size"` | An error names the field like this, instead of naming its type. |
/// | `(block) => (base, size) by (put, get),` | Two functions convert between these fields. |
macro_rules! pair {
    ($plain:ty => $wire:ty {
        $($field:ident $(=> $renamed:ident)? $(as $what:literal)?),* $(,)?
        $(($($plain_part:ident),*) => ($($wire_part:ident),+) by ($put:expr, $get:expr),)*
    }) => {
        #[allow(unused_parens, reason = "a function can return a single field")]
        impl Stored<$wire> for $plain {
            fn put(&self) -> $wire {
                type Wire = $wire;
                let Self { $($field,)* $($($plain_part,)*)* } = self;
                $(let ($($wire_part),+) = $put($($plain_part),*);)*
                $(let $field = Stored::put($field);)*
                Wire { $($($renamed:)? $field,)* $($($wire_part,)+)* }
            }

            fn get(stored: $wire) -> super::Result<Self> {
                type Wire = $wire;
                let Wire { $($($renamed:)? $field,)* $($($wire_part,)+)* } = stored;
                $(let ($($plain_part),*) = $get($($wire_part),+)?;)*
                $(let $field = (Stored::get($field)$(.or(Err(super::Malformed::Field($what))))?)?;)*
                Ok(Self { $($field,)* $($($plain_part,)*)* })
            }
        }
    };
}

/// Pairs the two values of a tuple with the two fields of a message.
macro_rules! tuple {
    ($plain:ty => $wire:ty { $first:ident, $second:ident }) => {
        impl Stored<$wire> for $plain {
            fn put(&self) -> $wire {
                type Wire = $wire;
                Wire { $first: self.0.put(), $second: self.1.put() }
            }

            fn get(stored: $wire) -> super::Result<Self> {
                Ok((Stored::get(stored.$first)?, Stored::get(stored.$second)?))
            }
        }
    };
}

/// Stores a struct as its only field, without a message around the field.
macro_rules! transparent {
    ($plain:ty { $field:tt } => $wire:ty) => {
        impl Stored<$wire> for $plain {
            fn put(&self) -> $wire {
                self.$field.put()
            }

            fn get(stored: $wire) -> super::Result<Self> {
                Stored::get(stored).map(|value| Self { $field: value })
            }
        }
    };
}

/// Always stores the message. Its absence is an error that names `$what`.
macro_rules! required {
    ($plain:ty => $wire:ty, $what:literal) => {
        impl Stored<Option<$wire>> for $plain {
            fn put(&self) -> Option<$wire> {
                Some(<Self as Stored<$wire>>::put(self))
            }

            fn get(stored: Option<$wire>) -> super::Result<Self> {
                Stored::get(stored.ok_or(super::Malformed::Field($what))?)
            }
        }
    };
}

/// Always stores the message. Its absence reads as the value `$absent`.
macro_rules! optional {
    ($plain:ty => $wire:ty, $absent:expr) => {
        impl Stored<Option<$wire>> for $plain {
            fn put(&self) -> Option<$wire> {
                Some(<Self as Stored<$wire>>::put(self))
            }

            fn get(stored: Option<$wire>) -> super::Result<Self> {
                match stored {
                    Some(message) => Stored::get(message),
                    None => Ok($absent),
                }
            }
        }
    };
}

/// Stores no message for the default value. Its absence reads like an empty message.
///
/// A record that does not use a later feature thus keeps the bytes that earlier releases wrote.
macro_rules! omitted_if_default {
    ($plain:ty => $wire:ty) => {
        impl Stored<Option<$wire>> for $plain {
            fn put(&self) -> Option<$wire> {
                (*self != Self::default()).then(|| <Self as Stored<$wire>>::put(self))
            }

            fn get(stored: Option<$wire>) -> super::Result<Self> {
                Stored::get(stored.unwrap_or_default())
            }
        }
    };
}

//! The macro for two structs that hold the same values.

/// Implements `From` in both directions between two structs whose fields have the same types.
///
/// The list must name every field of both structs, or it does not compile. `input => input_tokens`
/// pairs a field of the first struct with a field of the second that has another name.
#[macro_export]
macro_rules! same_fields {
    ($first:ty => $second:ty { $($field:ident $(=> $renamed:ident)?),+ $(,)? }) => {
        impl From<$first> for $second {
            fn from(first: $first) -> Self {
                type First = $first;
                let First { $($field),+ } = first;
                Self { $($($renamed:)? $field),+ }
            }
        }

        impl From<$second> for $first {
            fn from(second: $second) -> Self {
                type Second = $second;
                let Second { $($($renamed:)? $field),+ } = second;
                Self { $($field),+ }
            }
        }
    };
}

//! The macro that declares records.

/// Declares a record, and the function that makes one. Each field stands once, with its type and its value. One more trait to
/// derive can follow its name.
macro_rules! record {
    (
        $(#[$doc:meta])*
        pub fn $function:ident($($parameter:ident: $source:ty),* $(,)?) -> $record:ident $(: $also:path)? {
            $($(#[$attribute:meta])* $field:ident: $type:ty = $value:expr,)*
        }
    ) => {
        #[derive(Clone, Debug, serde::Serialize, schemars::JsonSchema $(, $also)?)]
        pub struct $record {
            $($(#[$attribute])* pub $field: $type,)*
        }

        $(#[$doc])*
        pub fn $function($($parameter: $source),*) -> $record {
            $record { $($field: $value,)* }
        }
    };
}
pub(crate) use record;

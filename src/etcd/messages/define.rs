//! Macros that derive the protobuf and JSON encodings of a message from one list of its fields.

/// Defines messages. A field is `TAG name: type`, in the terms of a `.proto` file. After the name,
/// `as "X"` gives its name in JSON, and `or "X"` a second spelling that JSON requests may use.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($fields:tt)* })*) => {
        $(message!([$(#[$doc])* pub struct $name] [] $($fields)*);)*
    };
}

/// Translates one field in each step, and then defines the struct.
macro_rules! message {
    ([$($head:tt)*] [$($done:tt)*]) => {
        #[derive(Clone, PartialEq, prost::Message, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        $($head)* { $($done)* }
    };
    ($head:tt [$($done:tt)*] $(#[$doc:meta])* $tags:literal $field:ident: oneof $path:tt $type:ty,
     $($rest:tt)*) => {
        message!($head [
            $($done)*
            $(#[$doc])*
            #[prost(oneof = $path, tags = $tags)]
            #[serde(flatten, deserialize_with = "crate::json::one_of")]
            pub $field: Option<$type>,
        ] $($rest)*);
    };
    ($head:tt $done:tt $(#[$doc:meta])* $tag:literal $field:ident $(as $json:tt)? $(or $alias:tt)?:
     $kind:ident $($of:ident)? $(($argument:tt))?, $($rest:tt)*) => {
        message!(
            @type [$kind $($of)? $($argument)?] $head $done
            [$(#[$doc])* $(#[serde(rename = $json)])? $(#[serde(alias = $alias)])?]
            $tag $field [$($rest)*]
        );
    };
    (@type [bool] $($field:tt)*) => { message!(@field bool [bool] [] $($field)*); };
    (@type [uint32] $($field:tt)*) => { message!(@field u32 [uint32] [] $($field)*); };
    (@type [string] $($field:tt)*) => { message!(@field String [string] [] $($field)*); };
    (@type [int64] $($field:tt)*) => {
        message!(@field i64 [int64] ["crate::json::integer"] $($field)*);
    };
    (@type [uint64] $($field:tt)*) => {
        message!(@field u64 [uint64] ["crate::json::integer"] $($field)*);
    };
    (@type [bytes] $($field:tt)*) => {
        message!(@field bytes::Bytes [bytes = "bytes"] ["crate::json::bytes"] $($field)*);
    };
    (@type [enumeration $path:tt] $($field:tt)*) => {
        message!(@field i32 [enumeration = $path] [$path] $($field)*);
    };
    (@type [repeated string] $($field:tt)*) => {
        message!(@field Vec<String> [string, repeated] [] $($field)*);
    };
    (@type [repeated bytes] $($field:tt)*) => {
        message!(
            @field Vec<bytes::Bytes> [bytes = "bytes", repeated] ["crate::json::bytes_list"]
            $($field)*
        );
    };
    (@type [repeated enumeration $path:tt] $($field:tt)*) => {
        message!(
            @field Vec<i32> [enumeration = $path, repeated] ["filters"] $($field)*
        );
    };
    (@type [repeated $type:ident] $($field:tt)*) => {
        message!(@field Vec<$type> [message, repeated] [] $($field)*);
    };
    (@type [$type:ident] $($field:tt)*) => {
        message!(@field Option<$type> [message, optional] [] $($field)*);
    };
    (@field $type:ty [$($wire:tt)*] [$($with:tt)?] $head:tt [$($done:tt)*] [$($attribute:tt)*]
     $tag:tt $field:ident [$($rest:tt)*]) => {
        message!($head [
            $($done)*
            $($attribute)*
            #[prost($($wire)*, tag = $tag)]
            #[serde($(with = $with,)? skip_serializing_if = "crate::json::is_default")]
            pub $field: $type,
        ] $($rest)*);
    };
}

/// Defines enumerations. A field holds the number, so that an unknown one survives decoding; its
/// getter returns the variant.
macro_rules! enumerations {
    ($($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $number:literal $variant:ident $json:literal,)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
        #[repr(i32)]
        pub enum $name {
            $($(#[$variant_doc])* $variant = $number,)*
        }

        impl crate::json::Enumeration for $name {
            const NAMES: &'static [(i32, &'static str)] = &[$(($number, $json)),*];
        }
    )*};
}

pub(super) use {enumerations, message, messages};

//! The macro that turns the table of requests into their types, their rules and their dispatch.

/// Defines `Request`, an enum for each of its groups, and the trait `RequestHandlers`. A row has the form
/// `VARIANT => HANDLER, LANE, (ACTION, PERMISSION);`, in which the expressions can use the variant's fields.
macro_rules! requests {
    ($(
        $(#[$group_doc:meta])*
        $group:ident($group_type:ident) {$(
            $(#[$doc:meta])*
            $variant:ident
            $(($argument:ident: $argument_type:ty))?
            $({$($(#[$field_doc:meta])* $field:ident: $field_type:ty),* $(,)?})?
            => $handler:ident, $lane:expr, $permission:expr;
        )*}
    )*) => {
        /// A request from a client.
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum Request {
            $($(#[$group_doc])* $group($group_type),)*
        }

        $(
            $(#[$group_doc])*
            #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
            pub enum $group_type {$(
                $(#[$doc])*
                $variant $(($argument_type))? $({$($(#[$field_doc])* $field: $field_type),*})?,
            )*}

            impl From<$group_type> for Request {
                fn from(request: $group_type) -> Self {
                    Self::$group(request)
                }
            }
        )*

        /// The server's handler of each request.
        pub trait RequestHandlers {$($(
            #[doc = concat!("Serves [`", stringify!($group_type), "::", stringify!($variant), "`].")]
            fn $handler(self $(, $argument: $argument_type)? $($(, $field: $field_type)*)?);
        )*)*}

        #[expect(unused_variables, reason = "a rule uses only some fields of its request")]
        impl Request {
            /// Returns the lane in which a node serves the request.
            pub fn lane(&self) -> RequestLane<'_> {
                match self {$($(
                    Self::$group($group_type::$variant $(($argument))? $({$($field),*})?) => $lane,
                )*)*}
            }

            /// Returns the name of the request's action in the audit log, and the permission that the request requires.
            pub fn permission(&self) -> (&'static str, Permission<'_>) {
                match self {$($(
                    Self::$group($group_type::$variant $(($argument))? $({$($field),*})?) => $permission,
                )*)*}
            }

            /// Passes the request to its handler.
            pub fn dispatch(self, handlers: impl RequestHandlers) {
                match self {$($(
                    Self::$group($group_type::$variant $(($argument))? $({$($field),*})?) => {
                        handlers.$handler($($argument)? $($($field),*)?)
                    }
                )*)*}
            }
        }
    };
}
pub(super) use requests;

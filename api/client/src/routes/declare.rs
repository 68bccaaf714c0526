//! The macros that turn a row of the route table into code. The [parent module](super) explains the rows.

/// Declares routes that share an OpenAPI tag. Each row becomes a module with `call` and `describe`.
macro_rules! routes {
    (
        tag: $tag:literal;
        $(
            $(#[doc = $doc:tt])*
            $name:ident($($parameter:ident: $kind:ty = $about:expr),*): $verb:ident $path:tt
            $(, query: $query:ident)?
            $(, body $(: $body:ident $(<$unit:ident>)?)? $(ref $body_schema:tt)? $(as $body_media:tt)?)?
            $(, security $security:tt)?
            => $(
                $status:tt $(: $answer:ident $(<$item:ident>)?)? $(ref $schema:tt)? $(as $media:tt)? $(($meaning:tt))?
            )|+
            $(, fn $method:ident $arguments:tt)?;
        )*
    ) => {$(
        $(#[doc = $doc])*
        #[allow(unused_qualifications, reason = "utoipa writes full paths, with the spans of the row")]
        pub mod $name {
            use utoipa::{__dev::SchemaReferences, Path};

            use crate::routes::prelude::*;

            /// A request to this route, so far without a query or a body.
            #[allow(dead_code, reason = "the client does not call every route")]
            pub(crate) fn call($($parameter: $kind),*) -> Call {
                Call::to(http_method!($verb), $path, &[$(&$parameter),*])
            }

            struct Annotation;

            $(#[doc = $doc])*
            #[utoipa::path(
                $verb,
                path = $path,
                impl_for = Annotation,
                operation_id = stringify!($name),
                params($($query)?),
                $(request_body(
                    content = $($body $(<$unit>)?)? $(ref($body_schema))?
                    $(, content_type = $body_media)?
                ),)?
                $(security $security,)?
                responses($((
                    status = $status
                    $(, body = $answer $(<$item>)?)?
                    $(, body = ref($schema))?
                    $(, content_type = $media)?
                    $(, description = $meaning)?
                )),+)
            )]
            pub fn describe() -> Route {
                let parameters = vec![$(
                    path_parameter(stringify!($parameter), $about, <$kind as utoipa::PartialSchema>::schema())
                ),*];
                let operation = complete(Annotation::operation(), $tag, parameters);
                Route::new($path, Annotation::methods(), operation, Annotation::schemas)
            }

            client_method! {
                [$($method $arguments)?] [$($query)?] [$($($body)?)?]
                { [$($doc)*] [$($parameter),*] [$([$($answer $(<$item>)?)? $(as $media)?])+] }
                [$($parameter: $kind,)*] []
            }
        }
    )*};
}

/// Writes a row's method of `Client`. Each of the first rules turns one word of the row's `fn` into an argument,
/// and into the step that adds it to the request. The last rule writes the method.
macro_rules! client_method {
    ([] $($without_method:tt)*) => {};
    ([$name:ident (project $(, $($rest:tt)+)?)] [$query:ident] $body:tt $row:tt [$($argument:tt)*] [$($step:tt)*]) => {
        client_method! {
            [$name ($($($rest)+)?)] [] $body $row
            [$($argument)* project: Option<&str>,] [$($step)* .within(project)]
        }
    };
    ([$name:ident (query $(, $($rest:tt)+)?)] [$query:ident] $body:tt $row:tt [$($argument:tt)*] [$($step:tt)*]) => {
        client_method! {
            [$name ($($($rest)+)?)] [] $body $row
            [$($argument)* query: $query,] [$($step)* .query(&query)]
        }
    };
    ([$name:ident (&query $(, $($rest:tt)+)?)] [$query:ident] $body:tt $row:tt [$($argument:tt)*] [$($step:tt)*]) => {
        client_method! {
            [$name ($($($rest)+)?)] [] $body $row
            [$($argument)* query: &$query,] [$($step)* .query(query)]
        }
    };
    ([$name:ident (body)] $query:tt [$body:ident] $row:tt [$($argument:tt)*] [$($step:tt)*]) => {
        client_method! { [$name ()] [] [] $row [$($argument)* body: $body] [$($step)* .body(&body)] }
    };
    ([$name:ident (&body)] $query:tt [$body:ident] $row:tt [$($argument:tt)*] [$($step:tt)*]) => {
        client_method! { [$name ()] [] [] $row [$($argument)* body: &$body] [$($step)* .body(body)] }
    };
    ([$name:ident (&body with id)] $query:tt [$body:ident] $row:tt [$($argument:tt)*] [$($step:tt)*]) => {
        client_method! {
            [$name ()] [] [] $row
            [$($argument)* body: &$body] [$($step)* .body(&$body { id: id_or_new(&body.id), ..body.clone() })]
        }
    };
    (
        [$name:ident ()] $query:tt $body:tt
        { [$($doc:tt)*] [$($parameter:ident),*] [$answer:tt $($other_answer:tt)*] }
        [$($argument:tt)*] [$($step:tt)*]
    ) => {
        impl Client {
            $(#[doc = $doc])*
            pub async fn $name(&self, $($argument)*) -> Result<answer!(type $answer)> {
                answer!(self, call($($parameter),*) $($step)*, $answer)
            }
        }
    };
}

/// The type that a client method returns for an answer, and the expression that fetches it.
macro_rules! answer {
    (type []) => {
        ()
    };
    (type [$raw:ty as $media:tt]) => {
        bytes::Bytes
    };
    (type [$json:ty]) => {
        $json
    };
    ($client:ident, $call:expr, []) => {
        $client.bytes($call).await.map(drop)
    };
    ($client:ident, $call:expr, [$raw:ty as $media:tt]) => {
        $client.bytes($call).await
    };
    ($client:ident, $call:expr, [$json:ty]) => {
        $client.json($call).await
    };
}

macro_rules! http_method {
    (get) => {
        http::Method::GET
    };
    (post) => {
        http::Method::POST
    };
    (put) => {
        http::Method::PUT
    };
    (patch) => {
        http::Method::PATCH
    };
    (delete) => {
        http::Method::DELETE
    };
}

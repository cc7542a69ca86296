//! The methods of a service that differ only in the function that they call.

/// Defines methods inside the `#[tonic::async_trait]` implementation of a generated service.
///
/// The first name is a macro of the caller. It receives the service, the request and the name of a handler, and
/// expands to the method's body. Each row is `method(Request) -> Response;`, with messages from the module that the
/// caller imports as `api`. The handler has the method's name, unless `= handler` follows the response.
#[macro_export]
macro_rules! handlers {
    ($body:ident: $($method:ident($request:ident) -> $response:ident $(= $handler:ident)?;)+) => {$(
        // `async_trait` does not look into macros, so this is the signature that it would write.
        fn $method<'service, 'future>(
            &'service self,
            request: tonic::Request<api::$request>,
        ) -> $crate::Handling<'future, api::$response>
        where
            'service: 'future,
            Self: 'future,
        {
            Box::pin(async move { $crate::handlers!(@ $body, self, request, $($handler)? $method) })
        }
    )+};
    (@ $body:ident, $service:expr, $request:ident, $handler:ident $($method:ident)?) => {
        $body!($service, $request, $handler)
    };
}

/// What a method that [`handlers!`] has defined returns.
pub type Handling<'a, T> =
    std::pin::Pin<Box<dyn Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'a>>;
